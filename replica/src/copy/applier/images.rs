//! Resynchronising: the source gets the hashes of what is here and sends the pages that differ.

use std::sync::Arc;
use std::time::Duration;

use tidemark_engine::{Assembled, AssemblyError, OldPages};
use tidemark_protocol::Position;
use tidemark_replication::stream::ReplicaMessage;
use tokio::sync::OwnedSemaphorePermit;

use super::files::OpenFailure;
use super::{AfterRelease, Applier, Phase};
use crate::copy::resync::{Resync, ResyncError};
use crate::copy::{DatabaseCopy, old_pages, set_aside};
use crate::copy_status::Condition;

impl Applier {
    /// Makes the source start over with this database. What it has sent already is of no use.
    pub(super) fn ask_for_resync(&mut self, copy: &Arc<DatabaseCopy>) {
        let database = self.id;
        if let Some(outbox) = &self.outbox {
            copy.ask_to_follow(outbox, true, || {
                outbox.control(ReplicaMessage::Unfollow { database });
                outbox.control(ReplicaMessage::Follow {
                    database,
                    position: None,
                });
            });
            self.phase = Phase::Asked;
            self.publish(copy, Condition::Resyncing);
        } else {
            self.phase = Phase::Idle;
            self.publish(copy, Condition::Detached);
        }
    }

    pub(super) fn on_need_hashes(
        &mut self,
        copy: &Arc<DatabaseCopy>,
        number: u64,
        permit: OwnedSemaphorePermit,
    ) {
        copy.touch();
        if !self.wake(copy) {
            return;
        }
        let Some(outbox) = self
            .outbox
            .clone()
            .filter(|outbox| outbox.number() == number)
        else {
            return; // of a connection that is gone
        };
        match self.phase {
            Phase::Following => self.resources.metrics.resync("source"),
            Phase::Asked => {}
            Phase::Idle => return, // given up, and the source did not know yet
            Phase::Resync(_) | Phase::Releasing(_) => {
                outbox.protocol_error(format!("database {}: unexpected wish for hashes", self.id));
                return;
            }
        }
        tracing::info!(db = %self.id, position = ?self.position(), "a database resynchronises");
        self.publish(copy, Condition::Resyncing);
        let old = self.old_pages(copy);
        outbox.hashes(self.id, Arc::clone(old.hashes()));
        self.phase = Phase::Resync(Resync::new(self.id, old, permit));
    }

    /// Returns the pages that the copy has, intact or not. The source need not send those that match.
    pub(super) fn old_pages(&mut self, copy: &Arc<DatabaseCopy>) -> OldPages {
        if self.resyncs_failed > 0 {
            return OldPages::default();
        }
        let snapshot = self.files.as_ref().map(|(_, database)| database.snapshot());
        let old = match snapshot {
            Some(Ok(snapshot)) => OldPages::of(snapshot).map_err(Into::into),
            // The engine cannot give a snapshot, so the file is read directly.
            Some(Err(_)) | None => old_pages::of_file(&copy.directory()),
        };
        old.unwrap_or_else(|error| {
            tracing::warn!(db = %self.id, %error, "nothing of a damaged file can be used");
            OldPages::default()
        })
    }

    /// Begins the new file, unless the image shows that the source lacks this copy's state. A current source reports that itself.
    pub(super) fn on_image_begin(
        &mut self,
        copy: &Arc<DatabaseCopy>,
        image: Position,
        page_count: u32,
    ) {
        let directory = copy.directory();
        // The readers of a source may be a moment behind what it has sent on this connection.
        let here = self.readable_position().filter(|_| !self.continued);
        let goes_back = here.is_some_and(|here| here.reached(&image) && here != image);
        if let (Phase::Resync(_), Some(outbox)) = (&self.phase, &self.outbox)
            && goes_back
            && !set_aside::is_superseded(&directory)
        {
            outbox.lacks(self.id);
            self.phase = Phase::Idle;
            return self.publish(copy, Condition::Detached);
        }
        self.on_resync(copy, "begin", |resync| {
            resync.image(&directory, image, page_count)
        });
    }

    pub(super) fn on_resync(
        &mut self,
        copy: &Arc<DatabaseCopy>,
        part: &'static str,
        step: impl FnOnce(&mut Resync) -> Result<(), ResyncError>,
    ) {
        match &mut self.phase {
            Phase::Resync(resync) => {
                if let Err(error) = step(resync) {
                    self.resync_failed(copy, &error);
                }
            }
            Phase::Idle | Phase::Asked => {} // of an image that was given up
            Phase::Following | Phase::Releasing(_) => self.reject_image_part(part),
        }
    }

    pub(super) fn on_image_end(&mut self, copy: &Arc<DatabaseCopy>) {
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Resync(resync) if !resync.has_begun() => self.phase = Phase::Resync(resync),
            Phase::Resync(resync) => match resync.finish() {
                Ok(complete) => self.release(copy, AfterRelease::Install(complete), Duration::ZERO),
                Err(error) => self.resync_failed(copy, &error),
            },
            phase @ (Phase::Idle | Phase::Asked) => self.phase = phase,
            phase @ (Phase::Following | Phase::Releasing(_)) => {
                self.phase = phase;
                self.reject_image_part("end");
            }
        }
    }

    pub(super) fn reject_image_part(&self, part: &str) {
        if let Some(outbox) = &self.outbox {
            outbox.protocol_error(format!("image of database {}: unexpected {part}", self.id));
        }
    }

    /// Handles a failed image. A source that broke the protocol is left. Otherwise the applier tries again without the old pages,
    /// and after a second failure with pauses, because the disk is probably full.
    pub(super) fn resync_failed(&mut self, copy: &Arc<DatabaseCopy>, error: &ResyncError) {
        tracing::warn!(db = %self.id, %error, "resynchronising a database failed");
        self.resyncs_failed += 1;
        self.phase = Phase::Idle;
        self.resources.metrics.resync("failed");
        let Some(outbox) = &self.outbox else { return };
        if error.is_of_source() {
            outbox.protocol_error(format!("database {}: {error}", self.id));
        } else if self.resyncs_failed == 1 {
            self.ask_for_resync(copy);
        } else {
            outbox.control(ReplicaMessage::Unfollow { database: self.id });
            self.publish(copy, Condition::Detached);
            let pause = self.backoff.pause();
            self.retry_after(copy, pause);
        }
    }

    pub(super) fn install(&mut self, copy: &Arc<DatabaseCopy>, complete: Assembled) {
        let Assembled {
            prepared,
            received,
            kept,
        } = complete;
        let position = prepared.position();
        fail::fail_point!("replica::before_install");
        if let Err(error) = prepared.install() {
            // The old file is there, unless installing had begun.
            if self.reopen(copy) {
                self.resync_failed(copy, &AssemblyError::from(error).into());
            }
            return;
        }
        fail::fail_point!("replica::after_install");
        if let Err(error) = set_aside::replaced(&copy.directory()) {
            return self.storage_failed(copy, error);
        }
        match self.open(copy) {
            Ok(Some(opened)) if opened == position => {
                tracing::info!(db = %self.id, %position, received, kept, "a database is in sync");
                self.resources
                    .metrics
                    .resync_pages_received
                    .inc_by(received);
                self.resources.metrics.resync_pages_kept.inc_by(kept);
                self.resyncs_failed = 0;
                self.continued = true;
                self.backoff.reset();
                if let Some(outbox) = &self.outbox {
                    outbox.confirm(self.id, position);
                    self.phase = Phase::Following;
                    self.publish(copy, Condition::Following);
                } else {
                    self.publish(copy, Condition::Detached);
                }
            }
            Ok(opened) => {
                let reason = format!("installed {position}, found {opened:?}");
                self.storage_failed(copy, reason);
            }
            Err(OpenFailure::Damaged(reason)) => self.storage_failed(copy, reason),
            Err(OpenFailure::Storage(error)) => self.storage_failed(copy, error),
        }
    }
}
