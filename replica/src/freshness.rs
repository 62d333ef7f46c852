//! Freshness probes: how stale this replica's copies can be at most, and how far the stream lags.
//!
//! Several times a second, and whenever a read needs it, the replica sends a probe over the stream
//! ([`ReplicaMessage::Ask`](tidemark_replication::stream::ReplicaMessage::Ask)). The source confirms that it leads, sends
//! everything that was committed by then, and answers last. So when the answer arrives, the replica has received everything that
//! was committed before it *sent* the probe. For a copy that has applied all it received ([`FreshnessTracker`]):
//!
//! ```text
//! staleness <= now - the time at which the probe was sent
//! ```
//!
//! The bound includes the whole round trip, because the replica cannot know when in it the source replied. No two clocks are
//! compared. The source's lease assumes that the voters' clocks run at about the same speed, as every read at a leader does. If the
//! source is paused, the answer is late and the bound is large. If the replica is paused or its machine is suspended, its own
//! clock has advanced.
//!
//! A parent replica answers a child's probe once the leader has answered a later probe of the parent. It sends an extra probe only if
//! a read waits at the child, so idle children cost the leader nothing.
//!
//! After the connection is lost, the last answer stays valid and the bound grows with time.
//!
//! The shortest time that an answer takes is the round trip. Any longer time shows the stream's lag: see [`Forecast`].

mod forecast;
mod tracker;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_host::BootInstant;
use tokio::sync::watch;

pub(crate) use self::forecast::Forecast;
pub(crate) use self::tracker::{Behind, CopyFreshness, FreshnessTracker};
use crate::outbox::Outbox;

/// The time between two probes while no read waits for one.
pub(crate) const PROBE_EVERY: Duration = Duration::from_millis(100);
/// The shortest time between two probes.
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// The most probes tracked while in flight.
const UNANSWERED_MAX: usize = 64;
/// With each answer the estimated round trip grows by one part in this many, so a longer route is noticed within about a minute.
const TRIP_GROWTH: u32 = 512;

/// The probes that were sent to the source, and what their answers proved.
#[derive(Debug, Default)]
pub(crate) struct FreshnessProbes {
    state: Mutex<State>,
    /// The stamp of the newest probe that was answered.
    answers: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    /// The outbox of the current connection, if its source understands probes.
    outbox: Option<Arc<Outbox>>,
    next: u64,
    /// The stamps and times of unanswered probes: the oldest one, followed by the newest ones.
    unanswered: VecDeque<(u64, BootInstant)>,
    asked_at: Option<BootInstant>,
    proof: Option<Proof>,
    round_trip: Option<Duration>,
    latest: Duration,
}

impl State {
    fn is_child(&self) -> bool {
        self.outbox
            .as_ref()
            .is_some_and(|outbox| outbox.is_to_parent())
    }
}

/// A freshness proof: everything that was committed before `at` was received on this connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Proof {
    connection: u64,
    at: BootInstant,
}

impl FreshnessProbes {
    /// Starts probing on a new connection.
    pub(crate) fn begin(&self, outbox: &Arc<Outbox>) {
        let mut state = self.state.lock();
        state.unanswered.clear();
        state.outbox = Some(Arc::clone(outbox));
    }

    /// Stops probing, because the connection is down.
    pub(crate) fn end(&self) {
        let mut state = self.state.lock();
        state.unanswered.clear();
        state.outbox = None;
    }

    /// Sends a probe, unless one was sent a moment ago.
    pub(crate) fn ask(&self) {
        self.send(false);
    }

    fn send(&self, is_urgent: bool) {
        let mut state = self.state.lock();
        let now = BootInstant::now();
        let is_too_soon = state
            .asked_at
            .is_some_and(|at| now - at < PROBE_INTERVAL_MIN);
        let Some(outbox) = state.outbox.clone() else {
            return;
        };
        if is_too_soon {
            return;
        }
        if state.unanswered.len() >= UNANSWERED_MAX {
            // Make room by dropping the second-oldest probe. If it is answered after all, the earlier probe's send time is used,
            // which is safe. Keep the oldest, because it shows how long there has been no reply.
            state.unanswered.remove(1);
        }
        state.next += 1;
        if outbox.is_to_parent() && (state.next % 2 == 1) != is_urgent {
            state.next += 1;
        }
        let stamp = state.next;
        state.asked_at = Some(now);
        state.unanswered.push_back((stamp, now));
        // This is under the lock, so whatever entered the outbox before `now` is sent before the probe.
        outbox.ask(stamp);
    }

    /// Sends a probe, unless the answer to an earlier one is about to arrive.
    pub(crate) fn probe_if_needed(&self) {
        let state = self.state.lock();
        let round_trip = state.round_trip.unwrap_or(PROBE_EVERY);
        let is_prompt = |stamp: u64| stamp % 2 == 1 || !state.is_child();
        let newest = state
            .unanswered
            .iter()
            .rfind(|(stamp, _)| is_prompt(*stamp));
        let due = newest.is_some_and(|(_, at)| at.elapsed() <= round_trip);
        drop(state);
        if !due {
            self.send(true);
        }
    }

    /// Resolves when a probe is answered that was sent after this call. With `is_urgent`, one is sent now.
    pub(crate) fn wait_for_new_probe(&self, is_urgent: bool) -> impl Future<Output = ()> + use<'_> {
        let sent = self.state.lock().next;
        if is_urgent {
            self.ask();
        }
        async move { drop(self.answers().wait_for(|answered| *answered > sent).await) }
    }

    /// Records the reply to a probe. Every earlier message must already be in its database's inbox.
    pub(crate) fn record_reply(&self, stamp: u64) {
        let mut state = self.state.lock();
        let mut at = None;
        while let Some((_, asked)) = state
            .unanswered
            .front()
            .filter(|(asked, _)| *asked <= stamp)
        {
            at = Some(*asked);
            state.unanswered.pop_front();
        }
        let (Some(at), Some(outbox)) = (at, &state.outbox) else {
            return;
        };
        let connection = outbox.number();
        let took = at.elapsed();
        state.proof = Some(Proof { connection, at });
        state.latest = took;
        let estimate = state
            .round_trip
            .map(|round_trip| round_trip + round_trip / TRIP_GROWTH);
        state.round_trip = Some(estimate.map_or(took, |round_trip| round_trip.min(took)));
        let stamp = stamp.min(state.next);
        drop(state);
        self.answers.send_replace(stamp);
    }

    pub(crate) fn proof(&self) -> Option<Proof> {
        self.state.lock().proof
    }

    /// Returns the latency of the last answered probe.
    pub(crate) fn latest(&self) -> Duration {
        self.state.lock().latest
    }

    /// Returns a receiver that changes with each answer.
    pub(crate) fn answers(&self) -> watch::Receiver<u64> {
        self.answers.subscribe()
    }

    /// Returns the round trip and the current delay of the stream.
    pub(crate) fn forecast(&self) -> Forecast {
        let state = self.state.lock();
        let oldest = state.unanswered.front();
        let waiting = oldest.map_or(Duration::ZERO, |(_, at)| at.elapsed());
        // A parent holds a child's probe until its own next one. That time does not count as stream lag.
        let held = if state.is_child() {
            PROBE_EVERY
        } else {
            Duration::ZERO
        };
        Forecast {
            round_trip: state.outbox.as_ref().and(state.round_trip),
            delay: state.latest.max(waiting).saturating_sub(held),
            ..Forecast::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemark_replication::stream::ReplicaMessage;

    use super::*;

    #[test]
    fn round_trip_is_the_shortest_and_late_answers_tell_of_a_late_stream() {
        let probes = FreshnessProbes::default();
        let outbox = Arc::new(Outbox::new(1));
        probes.begin(&outbox);
        let ask = || {
            probes.state.lock().asked_at = None;
            probes.ask();
        };
        ask();
        probes.record_reply(1);
        let round_trip = probes.forecast().round_trip.expect("an answer came");
        ask();
        probes.state.lock().unanswered[0].1 -= Duration::from_millis(30);
        let waiting = probes.forecast();
        assert!(waiting.delay >= Duration::from_millis(30), "{waiting:?}");
        probes.record_reply(2);
        let forecast = probes.forecast();
        assert!(forecast.delay >= Duration::from_millis(30), "{forecast:?}");
        assert!(
            forecast.round_trip < Some(round_trip * 2),
            "{forecast:?}, {round_trip:?}"
        );
        probes.end();
        assert_eq!(probes.forecast().round_trip, None, "nothing comes at all");
        assert!(probes.proof().is_some(), "what was proved stays so");
    }

    #[test]
    fn source_that_dropped_many_probes_is_probed_on_and_believed_again() {
        let probes = FreshnessProbes::default();
        let outbox = Arc::new(Outbox::new(1));
        probes.begin(&outbox);
        let ask = || {
            probes.state.lock().asked_at = None;
            probes.ask();
            outbox.next()
        };
        let max = UNANSWERED_MAX as u64;
        for stamp in 1..=max * 2 {
            assert_eq!(ask(), Some(ReplicaMessage::Ask { stamp }));
        }
        assert_eq!(probes.state.lock().unanswered.len(), UNANSWERED_MAX);
        let first = probes.state.lock().unanswered[0];
        assert_eq!(first.0, 1, "it says since when there was no answer");
        // A reply to a probe that is no longer tracked uses the send time of the tracked probe before it.
        probes.record_reply(max / 2);
        assert!(probes.proof().is_some_and(|proof| proof.at == first.1));
        let asked = BootInstant::now();
        ask();
        probes.record_reply(max * 2 + 1);
        assert!(probes.proof().is_some_and(|proof| proof.at >= asked));
        assert!(probes.state.lock().unanswered.is_empty());
    }

    #[test]
    fn one_answer_is_for_all_probes_before_it_and_counts_from_the_last() {
        let probes = FreshnessProbes::default();
        probes.begin(&Arc::new(Outbox::new(1)));
        let mut asked = BootInstant::now();
        for _ in 0..3 {
            probes.state.lock().asked_at = None;
            asked = BootInstant::now();
            probes.ask();
        }
        probes.record_reply(3);
        assert!(probes.proof().is_some_and(|proof| proof.at >= asked));
        let before = probes.proof();
        probes.record_reply(2);
        assert_eq!(probes.proof(), before, "answered already");
    }
}
