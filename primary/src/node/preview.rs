//! What a restore would change: the present state of a database beside a past one.

use std::sync::Arc;
use std::time::Duration;

use tidemark_protocol::node::{Past, Preview};
use tidemark_protocol::{Bookmark, DatabaseId, Failure};
use tokio::time::{Instant, timeout_at};

use super::exporting::leaving;
use super::history::present;
use super::reading::read_failure;
use crate::cell::Primary;
use crate::failures::{deadline, not_leading};

impl Primary {
    pub(super) async fn preview_restore(
        &self,
        database: DatabaseId,
        to: Past,
        limit: Duration,
    ) -> Result<Preview, Failure> {
        let expires = Instant::now() + limit;
        let compared = timeout_at(expires, self.compare(database, to, (limit, expires)));
        compared.await.unwrap_or_else(|_| Err(deadline(limit)))
    }

    async fn compare(
        &self,
        database: DatabaseId,
        to: Past,
        (limit, expires): (Duration, Instant),
    ) -> Result<Preview, Failure> {
        self.leading_soon().await?;
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        let line = self.listed_line(&catalogue, database, expires).await?;
        let (kept_as, position) = self.past_position(&catalogue, &line, to).await?;
        let key = *catalogue.bookmark_key();
        let name = |position| Bookmark::issue(&key, database, position);
        let past = Bookmark::issue(&key, kept_as, position);
        line.caught_up().await;
        if present(&line)? == position {
            return Ok(Preview {
                past,
                present: name(position),
                differences: Vec::new(),
            });
        }
        let permit = self.begin_export()?;
        let copy = self.past_copy(&catalogue, kept_as, position).await?;
        // Gone when nobody waits for the answer any more.
        let caller = Arc::new(());
        let waits = Arc::downgrade(&caller);
        let compared = self.on_sql_thread(move || {
            let _held = permit;
            // Who lets go of the files waits for this.
            let goes_on = || waits.strong_count() > 0 && !line.is_leaving();
            let compared =
                line.database()
                    .differences(copy.database(), expires.into_std(), &goes_on);
            compared.map_err(|error| match line.is_leaving() {
                true => leaving(&line),
                false => read_failure(error, limit),
            })
        });
        let (now, differences) = compared.await??;
        drop(caller);
        Ok(Preview {
            past,
            present: name(now),
            differences,
        })
    }
}
