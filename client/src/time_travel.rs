//! Finds, compares and restores past states of a database.

use reqwest::Method;
use serde::Deserialize;
use tidemark_protocol::contract::{DEADLINE_MAX, LONG_WORK_MAX, Past};
use tidemark_protocol::difference::{CompareQuery, Comparison, RestoreChanges};
use tidemark_protocol::history_search::{HistorySearch, SEARCHED_PER_REQUEST_MAX, SearchResult};
use tidemark_protocol::node::{Difference, HistoryEntry, HistoryQuery};
use tidemark_protocol::revert::{RevertPreview, RevertRequest, Reverted};
use tidemark_protocol::{Bookmark, Moment};

use crate::client::Client;
use crate::error::Error;
use crate::transport::{Call, Effect};

/// The transactions that the first request of a search examines. Each further request examines four times as many.
const SEARCHED_FIRST: usize = 1000;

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

    /// Goes back through the history of a database, and finds transactions by the rows that they changed. It ends after
    /// `search.limit` matches, or after `search.search` transactions. Each of its requests may take two minutes.
    ///
    /// ```no_run
    /// # async fn example(client: tidemark_client::Client) -> Result<(), tidemark_client::Error> {
    /// use tidemark_client::{ChangeKind, HistorySearch};
    ///
    /// let search = HistorySearch {
    ///     table: Some("orders".to_owned()),
    ///     kind: Some(ChangeKind::Delete),
    ///     min_rows: 100,
    ///     ..HistorySearch::default()
    /// };
    /// for found in client.search_history("shop", &search).await?.transactions {
    ///     println!("{}: restore {} to undo it", found.entry.time, found.entry.previous_bookmark);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn search_history(
        &self,
        name_or_uuid: &str,
        search: &HistorySearch,
    ) -> Result<SearchResult, Error> {
        let (mut all, mut until, mut size) =
            (SearchResult::default(), search.until, SEARCHED_FIRST);
        loop {
            let limit = search.limit - all.transactions.len();
            let parameters = query_string([
                ("until", until.map(|it| it.to_string())),
                ("table", search.table.clone()),
                ("kind", search.kind.map(|it| it.to_string())),
                ("min_rows", Some(search.min_rows.to_string())),
                ("limit", Some(limit.to_string())),
                (
                    "search",
                    Some(size.min(search.search - all.searched).to_string()),
                ),
            ]);
            let mut call = self.history_call(name_or_uuid, &format!("search?{parameters}"))?;
            call.deadline = DEADLINE_MAX;
            let mut part: SearchResult = self.call(&call).await?.result()?;
            all.gaps.append(&mut part.gaps);
            all.transactions.append(&mut part.transactions);
            all.searched += part.searched;
            all.searched_back_to = part.searched_back_to.or(all.searched_back_to);
            (all.next, until) = (part.next, part.next.map(Moment::Bookmark));
            let has_enough =
                all.transactions.len() >= search.limit || all.searched >= search.search;
            if has_enough || part.next.is_none() || part.searched == 0 {
                return Ok(all);
            }
            size = (4 * size).min(SEARCHED_PER_REQUEST_MAX);
        }
    }

    /// Compares two states of a database, or a database with another one in the same cell, and changes nothing. The client's
    /// deadline does not apply: the call waits while the leader makes progress.
    pub async fn compare_states(
        &self,
        name_or_uuid: &str,
        query: &CompareQuery,
    ) -> Result<Comparison, Error> {
        let parameters = query_string([
            ("from_database", query.from_database.clone()),
            ("from", query.from.map(|it| it.to_string())),
            ("to", query.to.map(|it| it.to_string())),
            ("table", query.table.clone()),
            ("rows", Some(query.rows.to_string())),
        ]);
        let mut call = self.history_call(name_or_uuid, &format!("compare?{parameters}"))?;
        call.deadline = LONG_WORK_MAX;
        let reply = self.call(&call).await?;
        reply.result()
    }

    /// Reports what a restore of a past state would change in a database, by table, and changes nothing. The client's deadline does
    /// not apply: the call waits while the leader makes progress.
    pub async fn restore_changes(
        &self,
        name_or_uuid: &str,
        to: Past,
    ) -> Result<RestoreChanges, Error> {
        let route = format!("preview?{}", parameter(to.into()));
        let mut call = self.history_call(name_or_uuid, &route)?;
        call.deadline = LONG_WORK_MAX;
        self.call(&call).await?.result()
    }

    /// Like [`Client::restore_changes`], but does not say which tables could not be counted.
    pub async fn preview_restore(
        &self,
        name_or_uuid: &str,
        to: Past,
    ) -> Result<Vec<Difference>, Error> {
        Ok(self.restore_changes(name_or_uuid, to).await?.differences)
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
        self.restore(name_or_uuid, &route).await
    }

    /// Reports what a revert would do, and its conflicts. It changes nothing, but other writes wait while the revert is tried.
    pub async fn preview_revert(
        &self,
        name_or_uuid: &str,
        request: &RevertRequest,
    ) -> Result<RevertPreview, Error> {
        self.send_revert(name_or_uuid, "revert_preview", Effect::None, request)
            .await
    }

    /// Undoes what some transactions did to rows, as one more write, and keeps the later ones. It fails if it would change nothing.
    /// The client's deadline does not apply: the call waits while the leader makes progress.
    pub async fn revert(
        &self,
        name_or_uuid: &str,
        request: &RevertRequest,
    ) -> Result<Reverted, Error> {
        self.send_revert(name_or_uuid, "revert", Effect::Possible, request)
            .await
    }

    async fn send_revert<T: serde::de::DeserializeOwned>(
        &self,
        database: &str,
        route: &str,
        effect: Effect,
        request: &RevertRequest,
    ) -> Result<T, Error> {
        let call = Call {
            method: Method::POST,
            effect,
            deadline: LONG_WORK_MAX,
            body: Some(serde_json::to_vec(request).expect("plain data").into()),
            ..self.history_call(database, route)?
        };
        let reply = self.call(&call).await?;
        reply.result()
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

/// Encodes the parameters that have a value.
fn query_string<const N: usize>(parameters: [(&str, Option<String>); N]) -> String {
    let given = parameters
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)));
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(given)
        .finish()
}
