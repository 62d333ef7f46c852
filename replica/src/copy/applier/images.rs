//! Resynchronising: the replica sends the hashes of its pages, and the source sends the pages that differ.

use std::sync::Arc;
use std::time::Duration;

use tidemark_engine::{AssemblyError, Image, ImageReceiver, OldPages, Prepared, ReceivedImage};
use tidemark_host::budget::Permit;
use tidemark_protocol::{Position, with_causes};
use tidemark_replication::stream::ReplicaMessage;

use super::files::OpenFailure;
use super::{AfterRelease, Applier, Phase};
use crate::copy::resync::Resync;
use crate::copy::{DatabaseCopy, old_pages, set_aside};
use crate::copy_status::Condition;
use crate::sabotage;

impl Applier {
    /// Requests a full resync of this database from the source. Messages already in flight are ignored.
    pub(super) fn request_resync(&mut self, copy: &Arc<DatabaseCopy>) {
        let database = self.id;
        if let Some(outbox) = &self.outbox {
            copy.ask_to_follow(outbox, true, || {
                outbox.control(ReplicaMessage::Unfollow { database });
                outbox.control(ReplicaMessage::Follow {
                    database,
                    position: None,
                });
            });
            self.phase = Phase::ImageRequested;
            self.publish(copy, Condition::Resyncing);
        } else {
            self.phase = Phase::Idle;
            self.publish(copy, Condition::Detached);
        }
    }

    pub(super) fn on_need_hashes(&mut self, copy: &Arc<DatabaseCopy>, number: u64, permit: Permit) {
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
            Phase::ImageRequested => {}
            Phase::Idle => return, // given up, and the source did not know yet
            Phase::Resync(_) | Phase::Releasing(_) => {
                outbox.protocol_error(format!("database {}: unexpected wish for hashes", self.id));
                return;
            }
        }
        tracing::info!(db = %self.id, position = ?self.position(), "a database resynchronises");
        self.publish(copy, Condition::Resyncing);
        let (mut receiver, old) = match self.paused.take() {
            Some(paused) => (paused.receiver, paused.old),
            None => match ImageReceiver::open(&copy.directory(), self.id) {
                Ok(receiver) => (receiver, None),
                Err(error) => return self.on_resync_error(copy, &error),
            },
        };
        let old = old.unwrap_or_else(|| self.old_pages(copy));
        outbox.hashes(self.id, receiver.offer(old));
        self.phase = Phase::Resync(Box::new(Resync {
            receiver,
            was_damaged: self.damaged.is_some(),
            takes_early_pages: outbox.resumes,
            received_bytes: 0,
            permit,
        }));
    }

    /// Enters `Phase::Idle`, and keeps an unfinished image for the next attempt.
    pub(super) fn go_idle(&mut self) {
        if let Phase::Resync(resync) = std::mem::replace(&mut self.phase, Phase::Idle) {
            self.paused = Some(Box::new(resync.pause()));
        }
    }

    /// Whether the files are open, and no damage is known.
    fn is_intact(&self) -> bool {
        let open = self.files.as_ref().filter(|_| self.damaged.is_none());
        open.is_some_and(|(_, database)| database.damage().is_none())
    }

    /// Returns the pages that the copy has, intact or not. The source need not send those that match.
    pub(super) fn old_pages(&mut self, copy: &Arc<DatabaseCopy>) -> OldPages {
        if self.resyncs_failed > 0 {
            return OldPages::default();
        }
        let snapshot = self.files.as_ref().map(|(_, database)| database.snapshot());
        // Trust the known hashes only if the source started the resync. If the replica did, its files may be damaged.
        let is_only_old = matches!(self.phase, Phase::Following) && self.is_intact();
        let old = match snapshot {
            Some(Ok(snapshot)) if is_only_old => Ok(OldPages::known(snapshot)),
            Some(Ok(snapshot)) => OldPages::of(snapshot).map_err(Into::into),
            // The engine cannot give a snapshot, so the file is read directly.
            Some(Err(_)) | None => old_pages::of_file(&copy.directory()),
        };
        old.unwrap_or_else(|error| {
            tracing::warn!(db = %self.id, %error, "nothing of a damaged file can be used");
            OldPages::default()
        })
    }

    /// Starts receiving an image, unless it would roll this copy back. Sources of newer releases also check this themselves.
    pub(super) fn on_image_begin(
        &mut self,
        copy: &Arc<DatabaseCopy>,
        image: Position,
        page_count: u32,
    ) {
        let directory = copy.directory();
        let is_child = self.outbox.as_ref().is_some_and(|it| it.is_to_parent());
        // Skip the check for a leader that has already advanced this copy: its snapshots may briefly lag behind what it has sent.
        let here = self
            .readable_position()
            .filter(|_| is_child || !self.has_applied);
        let goes_back = here.is_some_and(|here| here.reached(&image) && here != image);
        if let (Phase::Resync(_), Some(outbox)) = (&self.phase, &self.outbox)
            && goes_back
            && !set_aside::is_superseded(&directory)
            && !(is_child && sabotage::takes_older_images())
        {
            if is_child {
                // An older image from a parent replica only means that the parent lags, so retry.
                copy.unfollow(outbox);
                return self.on_older_image(copy);
            }
            outbox.lacks(self.id);
            self.phase = Phase::Idle;
            return self.publish(copy, Condition::Detached);
        }
        self.on_resync(copy, "begin", |resync| {
            resync.receiver.begin(image, page_count)
        });
    }

    /// Requests a new resync after a pause, so that the rest of the rejected image is not mistaken for new messages.
    fn on_older_image(&mut self, copy: &Arc<DatabaseCopy>) {
        self.resyncs_failed = self.resyncs_failed.max(1);
        self.on_not_yet(copy);
    }

    pub(super) fn on_resync(
        &mut self,
        copy: &Arc<DatabaseCopy>,
        part: &'static str,
        step: impl FnOnce(&mut Resync) -> Result<(), AssemblyError>,
    ) {
        match &mut self.phase {
            Phase::Resync(resync) => {
                if let Err(error) = step(resync) {
                    self.on_resync_error(copy, &error);
                }
            }
            Phase::Idle | Phase::ImageRequested => {} // of an image that was given up
            Phase::Following | Phase::Releasing(_) => self.reject_image_part(part),
        }
    }

    pub(super) fn on_image_end(&mut self, copy: &Arc<DatabaseCopy>) {
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Resync(resync) if !resync.receiver.has_begun() => {
                self.phase = Phase::Resync(resync)
            }
            Phase::Resync(resync) => self.finish_image(copy, *resync),
            phase @ (Phase::Idle | Phase::ImageRequested) => self.phase = phase,
            phase @ (Phase::Following | Phase::Releasing(_)) => {
                self.phase = phase;
                self.reject_image_part("end");
            }
        }
    }

    /// Applies a complete image as a delta, or prepares a new file. That may be slow; reads use the old state meanwhile.
    fn finish_image(&mut self, copy: &Arc<DatabaseCopy>, resync: Resync) {
        let ReceivedImage {
            result,
            received,
            kept,
        } = match resync.receiver.finish(self.is_intact()) {
            Ok(complete) => complete,
            // A local page differs from its known hash, which was sent unchecked. The next attempt hashes the actual pages.
            Err(AssemblyError::Changed { .. }) if !resync.was_damaged => {
                return self.on_corrupt_pages(copy);
            }
            Err(error) => return self.on_resync_error(copy, &error),
        };
        tracing::info!(db = %self.id, received, kept, "an image is complete");
        let metrics = &self.resources.metrics;
        metrics.resync_pages_received.inc_by(received);
        metrics.resync_pages_kept.inc_by(kept);
        match result {
            Image::File(file) => {
                return self.release(copy, AfterRelease::Install(file), Duration::ZERO);
            }
            Image::Delta(delta) => {
                self.phase = Phase::Following;
                self.on_transactions(copy, &[delta]);
            }
            Image::Same => self.phase = Phase::Following,
        }
        if let (Phase::Following, Some(position)) = (&self.phase, self.position()) {
            self.finish_resync(copy, position);
        }
    }

    fn finish_resync(&mut self, copy: &Arc<DatabaseCopy>, position: Position) {
        tracing::info!(db = %self.id, %position, "a database is in sync");
        self.resyncs_failed = 0;
        self.has_applied = true;
        self.backoff.reset();
        if let Some(outbox) = &self.outbox {
            outbox.confirm(self.id, position);
            self.phase = Phase::Following;
        }
        self.publish_phase(copy);
    }

    pub(super) fn reject_image_part(&self, part: &str) {
        if let Some(outbox) = &self.outbox {
            outbox.protocol_error(format!("image of database {}: unexpected {part}", self.id));
        }
    }

    /// Handles a failed resync. A protocol violation closes the connection. Otherwise the applier requests all pages again:
    /// immediately after the first failure, and with backoff after later ones, because the disk is probably full.
    pub(super) fn on_resync_error(&mut self, copy: &Arc<DatabaseCopy>, error: &AssemblyError) {
        tracing::warn!(db = %self.id, error = with_causes(error), "resynchronising a database failed");
        self.resyncs_failed += 1;
        self.phase = Phase::Idle;
        self.resources.metrics.resync("failed");
        let Some(outbox) = &self.outbox else { return };
        if error.is_peer_error() {
            outbox.protocol_error(format!("database {}: {error}", self.id));
        } else if self.resyncs_failed == 1 {
            self.request_resync(copy);
        } else {
            copy.unfollow(outbox);
            self.publish(copy, Condition::Detached);
            let pause = self.backoff.pause();
            self.retry_after(copy, pause);
        }
    }

    pub(super) fn install(&mut self, copy: &Arc<DatabaseCopy>, prepared: Prepared) {
        let position = prepared.position();
        if let Err(error) = copy.restricted.store(|| copy.directory()) {
            return self.on_storage_error(copy, error);
        }
        fail::fail_point!("replica::before_install");
        if let Err(error) = prepared.install() {
            // Reopen the old file, which still exists unless the install had begun to replace it.
            if self.reopen(copy) {
                self.on_resync_error(copy, &error.into());
            }
            return;
        }
        fail::fail_point!("replica::after_install");
        if let Err(error) = set_aside::clear_superseded(&copy.directory()) {
            return self.on_storage_error(copy, error);
        }
        match self.open(copy) {
            Ok(Some(opened)) if opened == position => self.finish_resync(copy, position),
            Ok(opened) => {
                let reason = format!("installed {position}, found {opened:?}");
                self.on_storage_error(copy, reason);
            }
            Err(OpenFailure::Damaged(reason)) => self.on_storage_error(copy, reason),
            Err(OpenFailure::Storage(error)) => self.on_storage_error(copy, error),
        }
    }
}
