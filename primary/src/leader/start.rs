//! What a new leader does before it serves.
//!
//! 1. It waits until every writer has applied what earlier leaders committed. A read before that could miss a write.
//! 2. It writes the catalogue if the cell is new, and reads it. A new cell started with `--home` first joins that cluster.
//! 3. If the cell was restored, it records that ([`crate::recovered_cell`]). In a cluster of several cells, it then waits until it
//!    has rejoined. A trial recovery (a rehearsal) becomes a cluster of its own instead.
//! 4. It removes the files of databases that were deleted while it was down.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use tidemark_catalogue::changes::CHANGES_SCHEMA;
use tidemark_catalogue::{first_schema, replicas, settings, statement};
use tidemark_protocol::{BookmarkKey, Epoch, Failure, LocalId, Seq, Statement, Term};

use super::{Leader, LeaderResources};
use crate::error::PrimaryError;
use crate::failures::not_leading;
use crate::recovered_cell::{
    ENDS_FILE, ERASURES_FILE, RESTORED_FILE, read_epoch_ends, read_erasures, record_ends,
};

impl LeaderResources {
    /// Fails if this cell was recovered and has not rejoined, or was dropped from its cluster. Others may own its databases.
    pub(crate) fn check_rejoined(&self) -> Result<(), Failure> {
        if !self.is_restored.load(Ordering::Acquire) {
            return self.cluster.check_in_cluster();
        }
        match self.catalogue.require()?.cells() {
            _ if self.config.is_rehearsal => Err(not_leading()),
            Some(cells) => Err(tidemark_cells::not_rejoined(cells.own)),
            None => Ok(()),
        }
    }

    /// Begins to serve in `term`, unless this node is stopping or its cell was replaced.
    pub(crate) async fn begin_term(&self, term: Term) -> Result<(), PrimaryError> {
        let elected = tokio::time::Instant::now();
        self.membership.prepare_clock_to_lead().await;
        self.membership.note_older_members();
        let resources = self;
        let leader = Leader { resources, term };
        leader.prepare().await?;
        leader.inherit_leases(elected);
        self.membership.note_recorded_upgrade();
        let may_write = self.cluster.may_write_early();
        self.membership.record_clock_steps(term, may_write).await;
        self.tracker.serving.send_if_modified(|serving| {
            let begins = !self.membership.is_retiring() && self.cluster.check_in_cluster().is_ok();
            if begins {
                *serving = Some(term);
            }
            begins
        });
        // Wake the catalogue task, to clean up databases that an earlier leader left incomplete.
        self.context.catalogue_changed.notify_one();
        Ok(())
    }
}

impl Leader<'_> {
    async fn prepare(&self) -> Result<(), PrimaryError> {
        let databases = Arc::clone(&self.databases);
        let on_disk = self.context.on_sql_thread(move || databases.on_disk());
        let on_disk = on_disk.await.map_err(PrimaryError::catalogue)??;
        let mut handles = self.databases.all();
        // A writer that lacks nothing may still be in a long statement of an earlier term, which must not delay the other databases.
        handles.retain(|handle| !handle.is_caught_up());
        let drained = join_all(handles.iter().map(|handle| handle.wait_drained())).await;
        if drained.contains(&false) {
            return Err(PrimaryError::Files("a writer stopped".to_owned()));
        }
        let handle = self.databases.open(LocalId::CATALOGUE).await?;
        let position = || handle.database().position();
        if position().is_some_and(|position| position.seq == Seq::ZERO) {
            self.write_first_catalogue().await?;
        }
        self.catalogue.refresh().await?;
        self.membership.check_home()?;
        let Some(changes) = self.catalogue.get().map(|known| known.changes()) else {
            let reason = "its content is at no known position";
            return Err(PrimaryError::catalogue(reason));
        };
        self.cluster
            .read_replaced()
            .await
            .map_err(PrimaryError::catalogue)?;
        if changes.is_none() {
            // Add the schema that numbers catalogue changes, which an earlier version lacked.
            self.commit_to_catalogue(vec![statement(CHANGES_SCHEMA, [])])
                .await?;
        }
        let (got, newest) = (position(), handle.newest());
        if newest.is_some_and(|newest| got.is_none_or(|got| !got.reached(&newest))) {
            let reason = format!("it is at {got:?}, committed is {newest:?}");
            return Err(PrimaryError::Catalogue(reason));
        }
        self.record_restore().await?;
        self.catalogue.remove_leftovers(on_disk);
        Ok(())
    }

    async fn write_first_catalogue(&self) -> Result<(), PrimaryError> {
        let (key, of_cells) = match self.config.home {
            Some(_) => self.membership.join_home(&self.cluster).await?,
            None => (
                BookmarkKey::new(self.context.environment.random.bytes16()),
                Vec::new(),
            ),
        };
        let mut statements = vec![
            statement(&first_schema(), []),
            settings::initialize(key, &self.config.region),
        ];
        statements.push(replicas::declare_complete(Epoch::FIRST));
        statements.extend(self.membership.record_first_members().await);
        statements.extend(self.membership.upgrade_to_record());
        statements.extend(of_cells);
        self.commit_to_catalogue(statements).await
    }

    /// In a recovered cell, records where the old epochs ended, the later erasures, and that the members of the old cell have left.
    async fn record_restore(&self) -> Result<(), PrimaryError> {
        let mark = self.config.directory.join(RESTORED_FILE);
        if !mark.try_exists().map_err(PrimaryError::Restored)? {
            return Ok(());
        }
        let ends = self.config.directory.join(ENDS_FILE);
        // If the file is missing, the epoch ends are already in the catalogue, or an earlier version made the restore.
        if let Some(old) = read_epoch_ends(&ends)? {
            let next = self.context.feed.newest(LocalId::CATALOGUE);
            let next = next.ok_or_else(|| PrimaryError::catalogue("its position is not known"))?;
            self.commit_to_catalogue(record_ends(&old, next.epoch))
                .await?;
            ends.remove_file().map_err(PrimaryError::Restored)?;
        }
        let erasures = self.config.directory.join(ERASURES_FILE);
        if let Some(records) = read_erasures(&erasures)? {
            let statements = self.repeat_erasures(records).await;
            self.commit_to_catalogue(statements.map_err(PrimaryError::catalogue)?)
                .await?;
            erasures.remove_file().map_err(PrimaryError::Restored)?;
        }
        let catalogue = self.catalogue.get();
        if !catalogue.is_some_and(|known| self.membership.is_member_in(&known)) {
            self.commit_to_catalogue(self.membership.record_sole_member())
                .await?;
        }
        if self.config.is_rehearsal {
            let key = BookmarkKey::new(self.context.environment.random.bytes16());
            let statements = self.cluster.begin_rehearsal(key);
            self.commit_to_catalogue(statements.map_err(PrimaryError::catalogue)?)
                .await?;
        } else if self.check_rejoined().is_err() {
            // The term cannot end during this wait, because no other voter can join before this node serves.
            self.cluster.wait_for_rejoin(self.term).await;
        }
        mark.remove_file().map_err(PrimaryError::Restored)?;
        self.is_restored.store(false, Ordering::Release);
        self.config.directory.sync().map_err(PrimaryError::Restored)
    }

    async fn commit_to_catalogue(&self, statements: Vec<Statement>) -> Result<(), PrimaryError> {
        let written = self.write_catalogue(statements, None).await;
        written.map_err(PrimaryError::catalogue)?;
        self.catalogue.refresh().await
    }
}
