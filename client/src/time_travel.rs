//! Finds, compares and restores past states of a database.

use reqwest::Method;
use serde::Deserialize;
use tidemark_protocol::contract::{DEADLINE_MAX, LONG_WORK_MAX, Past};
use tidemark_protocol::node::{Difference, HistoryEntry, HistoryQuery};
use tidemark_protocol::{Bookmark, Moment};

use crate::admin::explain_old_node;
use crate::client::Client;
use crate::error::Error;
use crate::transport::{Call, Effect};

/// The result of a restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[non_exhaustive]
pub struct Restored {
    /// The state after the restore.
    pub bookmark: Bookmark,
    /// The state just before the restore. Restoring it undoes the restore.
    pub previous_bookmark: Bookmark,
}

#[derive(Deserialize)]
struct BookmarkBody {
    bookmark: Bookmark,
}

impl Client {
    /// Returns the bookmark of the newest acknowledged state of a database.
    pub async fn current_bookmark(&self, name_or_uuid: &str) -> Result<Bookmark, Error> {
        let call = self.history_call(name_or_uuid, "bookmark")?;
        let BookmarkBody { bookmark } = self.call(&call).await?.result()?;
        Ok(bookmark)
    }

    /// Returns the bookmark of the state that a database had at a moment.
    ///
    /// ```no_run
    /// # async fn example(client: tidemark_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use tidemark_client::Past;
    ///
    /// let then = client.find_bookmark("shop", "5m ago".parse()?).await?;
    /// client.restore_database("shop", Past::Bookmark(then)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn find_bookmark(
        &self,
        name_or_uuid: &str,
        moment: Moment,
    ) -> Result<Bookmark, Error> {
        if let Moment::Bookmark(bookmark) = moment {
            return Ok(bookmark);
        }
        let call = self.history_call(name_or_uuid, &format!("bookmark?{}", parameter(moment)))?;
        let BookmarkBody { bookmark } = self.call(&call).await?.result()?;
        Ok(bookmark)
    }

    /// Lists the transactions of a database, newest first. The deadline is two minutes instead of the client's.
    pub async fn database_history(
        &self,
        name_or_uuid: &str,
        query: HistoryQuery,
    ) -> Result<Vec<HistoryEntry>, Error> {
        let mut route = format!("history?limit={}&schema={}", query.limit, query.schema_only);
        route.extend(query.until.map(|until| format!("&{}", parameter(until))));
        let mut call = self.history_call(name_or_uuid, &route)?;
        call.deadline = DEADLINE_MAX;
        self.call(&call).await?.result()
    }

    /// Reports what a restore of a past state would change in a database, by table, and changes nothing. The client's deadline does
    /// not apply: the call waits while the leader makes progress.
    pub async fn preview_restore(
        &self,
        name_or_uuid: &str,
        to: Past,
    ) -> Result<Vec<Difference>, Error> {
        #[derive(Deserialize)]
        struct Preview {
            differences: Vec<Difference>,
        }

        let route = format!("preview?{}", parameter(to.into()));
        let mut call = self.history_call(name_or_uuid, &route)?;
        call.deadline = LONG_WORK_MAX;
        let preview: Preview = self.call(&call).await?.result()?;
        Ok(preview.differences)
    }

    /// Brings a database back to a past state, as one more write.
    /// The client's deadline does not apply: the call waits while the leader makes progress.
    pub async fn restore_database(&self, name_or_uuid: &str, to: Past) -> Result<Restored, Error> {
        let route = format!("restore?{}", parameter(to.into()));
        self.restore(name_or_uuid, &route).await
    }

    /// Like [`Self::restore_database`], but it fails and changes nothing unless `newest` is still the database's newest state. So it
    /// cannot undo a write that the caller has not seen.
    pub async fn restore_database_if(
        &self,
        name_or_uuid: &str,
        to: Past,
        newest: Bookmark,
    ) -> Result<Restored, Error> {
        let route = format!("restore_if?{}&if_bookmark={newest}", parameter(to.into()));
        let restored = self.restore(name_or_uuid, &route).await;
        restored.map_err(|it| explain_old_node(it, "restore under a condition"))
    }

    async fn restore(&self, database: &str, route: &str) -> Result<Restored, Error> {
        let call = Call {
            method: Method::POST,
            effect: Effect::Possible,
            deadline: LONG_WORK_MAX,
            ..self.history_call(database, route)?
        };
        self.call(&call).await?.result()
    }

    fn history_call(&self, database: &str, route: &str) -> Result<Call, Error> {
        let path = self.database_path(database, Some(&format!("time_travel/{route}")))?;
        Ok(self.new_call(Method::GET, path, Effect::None))
    }
}

/// Writes a moment for a query string.
fn parameter(moment: Moment) -> String {
    match moment {
        Moment::Bookmark(bookmark) => format!("bookmark={bookmark}"),
        Moment::Time(_) | Moment::Ago(_) | Moment::Short(_) => {
            format!("timestamp={moment}").replace(' ', "%20")
        }
    }
}
