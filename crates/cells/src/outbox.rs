//! Sends the home the notices that wait in the catalogue's outbox ([`tidemark_catalogue::outbox`]).

use std::time::Duration;

use fail::fail_point;
use futures_util::future::BoxFuture;
use tidemark_catalogue::registry::{GenerationRange, NameState, Notice, Sweep};
use tidemark_catalogue::{answers, moves, outbox};
use tidemark_host::Deadline;
use tidemark_protocol::{Failure, LocalId, Term};

use crate::cluster::Cluster;
use crate::failures::{not_serving, unavailable};
use crate::home_requests::HomeRequest;
use crate::waits::{HOME_TIMEOUT, repeat, retry};

/// How long a request waits for its committed change to reach the home cell.
const OUTBOX_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a `Sweep` request, which scans the whole registry for this cell's stale rows.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(30);

impl Cluster {
    /// Whether the leader's last attempt to send the outbox to the home cell failed.
    pub fn is_home_unreachable(&self) -> bool {
        self.progress.borrow().failure.is_some()
    }

    /// Waits briefly until the outbox is delivered to the home cell. If the home is unreachable, delivery happens later.
    pub fn wait_for_outbox(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.uses_registry()
                && !self.is_home_unreachable()
                && let Err(error) = self.flush_outbox(Deadline::after(OUTBOX_TIMEOUT)).await
            {
                tracing::debug!(%error, "the home hears of a change later");
            }
        })
    }

    /// Waits until the home cell has acknowledged all changes so far. Fails at the deadline.
    pub async fn flush_outbox(&self, deadline: Deadline) -> Result<(), Failure> {
        let (change, mut progress) = (Some(self.change()?), self.progress.subscribe());
        let delivered = progress.wait_for(|progress| progress.delivered >= change);
        if deadline.timeout(delivered).await.is_ok() {
            return Ok(());
        }
        let late = || unavailable("cell 0 did not answer in time");
        Err(self.progress.borrow().failure.clone().unwrap_or_else(late))
    }

    /// Sends the outbox to the home cell as it fills. It never returns.
    pub(crate) async fn send_outbox(&self, term: Term) {
        retry("queue the settings of databases", || {
            self.queue_settings(term)
        })
        .await;
        repeat("tell the home of names", || self.send_and_wait(term)).await;
    }

    /// Puts the settings that earlier releases did not send into the outbox.
    async fn queue_settings(&self, term: Term) -> Result<(), Failure> {
        if let Some(statements) = outbox::resend_settings(&*self.voter).await? {
            self.write_catalogue(term, statements).await?;
        }
        Ok(())
    }

    /// Sends one batch of the outbox. If that empties the outbox, waits for the next change.
    async fn send_and_wait(&self, term: Term) -> Result<(), Failure> {
        let change = self.change()?;
        let delivered = self.send_batch(term).await;
        let is_all = matches!(delivered, Ok((count, _)) if count < outbox::BATCH);
        self.progress.send_modify(|progress| {
            progress.failure = delivered.clone().err();
            progress.delivered = is_all.then_some(change).or(progress.delivered);
        });
        if let (1.., last) = delivered? {
            fail_point!("cells::after_tell");
            let delete = outbox::delete_up_to(last);
            self.write_catalogue(term, vec![delete]).await?;
        }
        self.wait_for_change(change + u64::from(is_all)).await
    }

    /// Sends the oldest rows of the outbox. Returns their count, and the number of the last row.
    async fn send_batch(&self, term: Term) -> Result<(usize, u64), Failure> {
        let rows = outbox::next_batch(&*self.voter).await?;
        let (numbers, notices): (Vec<u64>, Vec<Notice>) = rows.into_iter().unzip();
        let Some(last) = numbers.last() else {
            return Ok((0, 0));
        };
        fail_point!("cells::before_tell", |_| Err(not_serving()));
        self.send_notices(term, notices).await?;
        Ok((numbers.len(), *last))
    }

    async fn send_notices(&self, term: Term, mut notices: Vec<Notice>) -> Result<(), Failure> {
        if !self.uses_registry() {
            // The leader that added the registry may have crashed before it created the tables.
            self.registry().create(term).await?;
        }
        for notice in &mut notices {
            if notice.state == NameState::Deleted {
                // The catalogue in memory must have all generations from before the deletion.
                self.wait_for_change(notice.change).await?;
                let (name, epoch) = (&notice.entry.name, self.position()?.epoch);
                notice.generations = GenerationRange::of(&*self.catalogue()?, name, epoch);
            }
        }
        let history_ms = self
            .config
            .history
            .as_millis()
            .try_into()
            .unwrap_or(u64::MAX);
        let send = |notices, rows: Vec<(i64, _)>| {
            let question = HomeRequest::Tell {
                notices,
                history_ms,
                answers: rows.into_iter().map(|(_, row)| row).collect(),
            };
            self.call_home(term, question, Deadline::after(HOME_TIMEOUT))
        };
        let entries = notices.iter().map(|it| &it.entry);
        let databases: Vec<_> = entries.map(|it| (it.name.as_str(), it.uuid)).collect();
        let mut rows = answers::of_databases(&*self.voter, &databases, 0).await?;
        // Send the notices last: a deletion must not free its name before the home cell has all stored answers.
        while let Some((last, _)) = rows.last() {
            let more = answers::of_databases(&*self.voter, &databases, *last).await?;
            if more.is_empty() {
                break;
            }
            let () = send(Vec::new(), std::mem::replace(&mut rows, more)).await?;
        }
        send(notices, rows).await
    }

    async fn wait_for_change(&self, change: u64) -> Result<(), Failure> {
        let mut positions = self.voter.catalogue_position();
        while self.change()? < change {
            positions.changed().await.map_err(|_| not_serving())?;
        }
        Ok(())
    }

    /// Sends every visible database to the home cell, in batches. Concurrent changes go through the outbox.
    pub(crate) async fn send_all_names(&self, term: Term) -> Result<(), Failure> {
        let mut after = LocalId::CATALOGUE;
        loop {
            let notices = outbox::notices_after(&*self.voter, after).await?;
            let Some(last) = notices.last() else {
                return Ok(());
            };
            after = last.entry.id;
            self.send_notices(term, notices).await?;
        }
    }

    /// Makes the registry agree with this cell, after either was restored. Returns names that several databases now have.
    pub async fn resend_all_names(&self, term: Term) -> Result<Vec<String>, Failure> {
        let (change, mut except) = {
            let catalogue = self.catalogue()?;
            let claims = catalogue.unfinished().map(|entry| (entry.uuid, 1));
            (catalogue.changes().unwrap_or(0), Vec::from_iter(claims))
        };
        self.send_all_names(term).await?;
        let mut deletions = self.cell.deletions().await?;
        deletions.retain(|deletion| deletion.entry.is_visible());
        for batch in deletions.chunks(outbox::BATCH) {
            let notices = batch.iter().map(|deletion| Notice {
                entry: deletion.entry.clone(),
                state: NameState::Deleted,
                change,
                deleted_by: None,
                generations: None,
            });
            self.send_notices(term, notices.collect()).await?;
        }
        except.extend(moves::recently_moved_away(&*self.voter).await?);
        let sweep = HomeRequest::Sweep(Sweep { change, except });
        self.call_home(term, sweep, Deadline::after(SWEEP_TIMEOUT))
            .await
    }
}
