//! Bounds the staleness of one copy, using the source's replies to freshness probes.
//!
//! A copy has everything committed before an answered probe was sent ([`FreshnessTracker::freshness`]) if all of this holds:
//!
//! 1. The probe was sent after the request to follow the database, on the same connection, and after the end of its last image.
//! 2. No image is awaited, the source has not dropped the database, and the replica has not removed the copy.
//! 3. Readers see the last transaction that was received.
//!
//! During an image (snapshot) transfer, the source holds back the database's new transactions but still answers probes. So probes
//! sent before the transfer ended are ignored.
//!
//! Messages reach a copy's inbox in the order of their arrival, and an answer counts only once all earlier messages are there. So
//! callers must read the latest answer (the `Proof`) before the inbox, to see every message that it covers.

use std::time::Duration;

use tidemark_host::BootInstant;
use tidemark_protocol::Position;

use super::Proof;
use crate::copy_status::{Condition, Status};

/// Longer pauses between two transactions are left out of the average `pace`.
const PACE_MAX: Duration = Duration::from_secs(1);

/// Tracks the messages received for one database, to bound the staleness of its copy.
#[derive(Debug, Default)]
pub(crate) struct FreshnessTracker {
    /// The number of the connection with the subscription, and the time after which probes count: when `Follow` was queued, or when
    /// the last image ended.
    followed: Option<(u64, BootInstant)>,
    gap: Gap,
    /// The position of the last transaction or image that was received.
    received: Option<Position>,
    /// The copy has everything that was committed before this time.
    complete: Option<BootInstant>,
    /// The time when readers last saw a new position, that position, and whether more had been received by then.
    advanced: Option<(BootInstant, Position, bool)>,
    /// See [`super::Forecast::pace`].
    pace: Option<Duration>,
    /// See [`super::Forecast::work`].
    work: Option<Duration>,
    behind: Option<Behind>,
    /// Whether the database was added while the replica ran, and has neither caught up nor fallen behind since.
    is_new: bool,
    /// See [`CopyFreshness::is_refused_by_parent`].
    is_refused_by_parent: bool,
    is_removed: bool,
}

/// A copy that needed an image, and has not received all that was committed since.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Behind {
    pub(crate) since: BootInstant,
    /// Whether all replicas are likely to lag on this database, so that `/ready` ignores it: see [`crate::lag`].
    pub(crate) affects_all_replicas: bool,
    had_image: bool,
}

/// The message that must arrive next, before transactions can be applied to the copy again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Gap {
    #[default]
    None,
    /// Awaiting `NeedHashes` or a new subscription. Image messages that still arrive are stale.
    Start,
    /// Awaiting `ImageBegin`.
    Image,
    /// Awaiting `ImageEnd`.
    Rest,
}

/// What is known about the freshness of a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct CopyFreshness {
    /// The copy has everything that was committed before this time.
    pub(crate) complete: Option<BootInstant>,
    /// See [`super::Forecast::backlog`].
    pub(crate) backlog: bool,
    /// See [`super::Forecast::pace`].
    pub(crate) pace: Option<Duration>,
    /// See [`super::Forecast::work`].
    pub(crate) work: Option<Duration>,
    /// Whether the parent replica refuses to send the database. The copy may then stay stale for ever, and is not read.
    pub(crate) is_refused_by_parent: bool,
}

impl FreshnessTracker {
    pub(crate) fn new(is_new: bool) -> Self {
        Self {
            is_new,
            ..Self::default()
        }
    }

    /// Records that the source has asked for hashes.
    pub(crate) fn mark_behind(&mut self, proof: Option<Proof>) {
        let behind = self.behind(proof).unwrap_or_else(|| Behind {
            since: BootInstant::now(),
            affects_all_replicas: std::mem::take(&mut self.is_new) || self.has_received_all(proof),
            had_image: false,
        });
        // A copy that needs a second image is not keeping up, so its lag is this replica's own.
        let affects_all_replicas = behind.affects_all_replicas && !behind.had_image;
        self.behind = Some(Behind {
            affects_all_replicas,
            ..behind
        });
        self.record_gap();
    }

    /// Returns whether the copy is still behind. The caller must have read `proof` first.
    pub(crate) fn behind(&mut self, proof: Option<Proof>) -> Option<Behind> {
        if self.has_received_all(proof) {
            (self.behind, self.is_new) = (None, false);
        }
        // If the source answers no probes, the end of the image is the only sign of having caught up.
        self.behind
            .filter(|_| proof.is_some() || self.gap != Gap::None)
    }

    /// Resets the tracker, just before a new subscription to the database.
    pub(crate) fn restart(&mut self, status: &Status, proof: Option<Proof>, gap: bool) {
        self.apply_proof(status, proof); // the last proof of the previous connection
        self.behind(proof);
        self.followed = None;
        self.gap = if gap { Gap::Start } else { Gap::None };
        self.received = None;
        if status.position.is_none() {
            // Discard the proof: a parent's image may be older than the copy was before it was damaged.
            self.complete = None;
        }
    }

    /// Records that the `Follow` request is queued on this connection.
    pub(crate) fn followed(&mut self, connection: u64) {
        self.followed = Some((connection, BootInstant::now()));
    }

    pub(crate) fn received(&mut self, position: Position) {
        self.received = Some(position);
    }

    pub(crate) fn image_begun(&mut self, position: Position) {
        if self.gap != Gap::Start {
            self.received = Some(position);
            self.gap = Gap::Rest;
        }
    }

    /// Records the end of an image. Transactions continue from where it began, so earlier probes prove nothing.
    pub(crate) fn image_ended(&mut self) {
        if self.gap == Gap::Rest {
            self.gap = Gap::None;
            if let Some(behind) = &mut self.behind {
                behind.had_image = true;
            }
            let now = BootInstant::now();
            self.followed = self.followed.map(|(connection, _)| (connection, now));
        }
    }

    /// Records that an image is to come.
    pub(crate) fn record_gap(&mut self) {
        self.gap = Gap::Image;
    }

    /// Records that the source has ended the subscription.
    pub(crate) fn dropped(&mut self) {
        self.gap = Gap::Start;
    }

    /// Records that the parent replica refuses the database. Returns false if that was recorded already.
    pub(crate) fn mark_refused(&mut self) -> bool {
        self.behind = None;
        !std::mem::replace(&mut self.is_refused_by_parent, true)
    }

    /// Records that the stream's messages no longer reach the copy. No probe counts from now on, even if the applier subscribes again.
    pub(crate) fn mark_removed(&mut self) {
        self.is_removed = true;
    }

    /// Records that the replica is about to unsubscribe. No later probe counts.
    pub(crate) fn mark_unfollowed(&mut self) {
        self.followed = None;
    }

    /// Returns the newest position that was received, if the copy is intact and the source continues from there.
    pub(crate) fn newest_without_gap(
        &self,
        status: &Status,
        proof: Option<Proof>,
    ) -> Option<Position> {
        let is_followed = status.expects_progress() && self.has_received_all(proof);
        let applied = status.position.filter(|_| is_followed)?;
        self.received
            .filter(|at| at.reached(&applied))
            .or(Some(applied))
    }

    /// Records that readers see `position`.
    pub(crate) fn applied(&mut self, position: Position) {
        let now = BootInstant::now();
        let more = self
            .received
            .is_some_and(|received| !position.reached(&received));
        let last = self.advanced;
        if last.is_some_and(|(_, at, _)| at == position) {
            return;
        }
        self.advanced = Some((now, position, more));
        let Some((before, from, busy)) = last.filter(|(_, at, _)| at.epoch == position.epoch)
        else {
            return;
        };
        let steps = position.seq.0.saturating_sub(from.seq.0).max(1);
        let each = (now - before) / u32::try_from(steps).unwrap_or(u32::MAX);
        let mean = |of: Option<Duration>| Some(of.map_or(each, |mean| (mean * 3 + each) / 4));
        if now - before < PACE_MAX {
            self.pace = mean(self.pace);
        }
        if busy {
            self.work = mean(self.work);
        }
    }

    /// Returns the freshness of a copy with this status. The caller must have read `proof` first.
    pub(crate) fn freshness(&mut self, status: &Status, proof: Option<Proof>) -> CopyFreshness {
        self.apply_proof(status, proof);
        CopyFreshness {
            complete: self.complete,
            backlog: !self.is_applied(status),
            pace: self.pace,
            work: self.work,
            is_refused_by_parent: self.is_refused_by_parent,
        }
    }

    /// Whether all that was committed before the proof has arrived.
    fn has_received_all(&self, proof: Option<Proof>) -> bool {
        let both = self
            .followed
            .zip(proof)
            .filter(|_| self.gap == Gap::None && !self.is_removed);
        // Compare strictly: with equal timestamps, the probe may have been sent before the subscription.
        both.is_some_and(|((on, at), proof)| on == proof.connection && at < proof.at)
    }

    fn apply_proof(&mut self, status: &Status, proof: Option<Proof>) {
        self.is_refused_by_parent = self.is_refused_by_parent && !self.has_received_all(proof);
        let intact = matches!(
            status.condition,
            Condition::Following | Condition::Detached | Condition::Asleep { .. }
        );
        if let Some(proof) = proof
            && intact
            && self.has_received_all(Some(proof))
            && self.is_applied(status)
        {
            self.complete = self.complete.max(Some(proof.at));
        }
    }

    fn is_applied(&self, status: &Status) -> bool {
        status
            .position
            .is_some_and(|at| self.received.is_none_or(|received| at.reached(&received)))
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{Epoch, Seq, StateChecksum};

    use super::*;

    fn at(seq: u64) -> Position {
        Position {
            epoch: Epoch::FIRST,
            seq: Seq(seq),
            checksum: StateChecksum(seq),
        }
    }

    fn status(seq: u64, condition: Condition) -> Status {
        Status {
            position: Some(at(seq)),
            condition,
        }
    }

    fn proof(connection: u64) -> Proof {
        Proof {
            connection,
            at: BootInstant::now(),
        }
    }

    /// Returns the tracker of a copy at sequence number 5 that has subscribed on connection 1.
    fn following() -> FreshnessTracker {
        let mut tracker = FreshnessTracker::default();
        tracker.restart(&status(5, Condition::Detached), None, false);
        tracker.followed(1);
        tracker
    }

    fn complete(
        tracker: &mut FreshnessTracker,
        status: &Status,
        proof: Proof,
    ) -> Option<BootInstant> {
        tracker.freshness(status, Some(proof)).complete
    }

    #[test]
    fn only_the_first_image_of_a_copy_that_was_current_is_shared() {
        let proof = |connection| {
            Some(Proof {
                connection,
                at: BootInstant::now(),
            })
        };
        let image = |tracker: &mut FreshnessTracker| {
            tracker.image_begun(tidemark_engine::genesis_position());
            tracker.image_ended();
        };
        let mut tracker = FreshnessTracker::default();
        tracker.followed(2);
        tracker.mark_behind(proof(2));
        let first = tracker.behind(proof(2)).expect("an image is due");
        assert!(first.affects_all_replicas);
        image(&mut tracker);
        tracker.mark_behind(proof(1));
        let second = tracker.behind(proof(2)).expect("another is due");
        assert_eq!(
            (second.since, second.affects_all_replicas),
            (first.since, false)
        );
        image(&mut tracker);
        assert!(tracker.behind(proof(1)).is_some());
        assert!(tracker.behind(proof(2)).is_none());
    }

    #[test]
    fn copy_is_complete_once_what_came_before_the_answer_is_applied() {
        let mut tracker = following();
        let answer = proof(1);
        tracker.received(at(6));
        let behind = status(5, Condition::Following);
        assert_eq!(complete(&mut tracker, &behind, answer), None);
        let there = status(6, Condition::Following);
        assert_eq!(complete(&mut tracker, &there, answer), Some(answer.at));
        // A later, unapplied transaction does not invalidate the earlier proof.
        tracker.received(at(7));
        assert_eq!(complete(&mut tracker, &there, proof(1)), Some(answer.at));
    }

    #[test]
    fn probe_from_before_the_request_to_follow_or_of_another_connection_proves_nothing() {
        let early = proof(1);
        let mut tracker = following();
        let here = status(5, Condition::Following);
        assert_eq!(complete(&mut tracker, &here, early), None);
        assert_eq!(complete(&mut tracker, &here, proof(2)), None);
        let answer = proof(1);
        assert_eq!(complete(&mut tracker, &here, answer), Some(answer.at));
    }

    #[test]
    fn probe_at_the_very_time_of_the_request_to_follow_proves_nothing() {
        let mut tracker = following();
        let (connection, at) = tracker.followed.expect("it follows");
        let (here, answer) = (status(5, Condition::Following), Proof { connection, at });
        assert_eq!(complete(&mut tracker, &here, answer), None);
    }

    #[test]
    fn image_lets_only_probes_from_after_its_end_prove_anything() {
        let mut tracker = following();
        tracker.record_gap();
        let announced = proof(1);
        tracker.image_begun(at(9));
        let begun = proof(1);
        let catching = status(9, Condition::Resyncing);
        let there = status(9, Condition::Following);
        for status in [&catching, &there] {
            assert_eq!(complete(&mut tracker, status, announced), None);
            assert_eq!(complete(&mut tracker, status, begun), None);
        }
        tracker.image_ended();
        // Transactions committed during the image transfer arrive only after its end.
        assert_eq!(complete(&mut tracker, &there, begun), None);
        let ended = proof(1);
        assert_eq!(complete(&mut tracker, &catching, ended), None);
        assert_eq!(complete(&mut tracker, &there, ended), Some(ended.at));
    }

    #[test]
    fn rest_of_an_image_that_was_given_up_closes_no_gap() {
        let mut tracker = following();
        tracker.record_gap();
        tracker.image_begun(at(9));
        let here = status(9, Condition::Following);
        tracker.restart(&here, None, true);
        tracker.followed(1);
        tracker.image_ended();
        assert_eq!(complete(&mut tracker, &here, proof(1)), None);
        tracker.image_begun(at(9));
        tracker.record_gap();
        tracker.image_ended();
        assert_eq!(complete(&mut tracker, &here, proof(1)), None);
        tracker.image_begun(at(9));
        tracker.image_ended();
        let answer = proof(1);
        assert_eq!(complete(&mut tracker, &here, answer), Some(answer.at));
    }

    #[test]
    fn proof_outlives_its_connection_and_the_next_one_begins_anew() {
        let mut tracker = following();
        let answer = proof(1);
        let alone = status(5, Condition::Detached);
        assert_eq!(complete(&mut tracker, &alone, answer), Some(answer.at));
        tracker.restart(&alone, Some(answer), false);
        tracker.followed(2);
        let here = status(5, Condition::Following);
        assert_eq!(complete(&mut tracker, &here, answer), Some(answer.at));
        let next = proof(2);
        assert_eq!(complete(&mut tracker, &here, next), Some(next.at));
    }
}
