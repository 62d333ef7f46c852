//! Decides from a copy's status, without I/O, whether a read runs now, waits or cannot be served from this copy.
//!
//! A read that may be forwarded waits only while the [`Forecast`] predicts that waiting is faster. Any other read waits for as long
//! as its deadline allows.

use std::time::Duration;

use tidemark_protocol::{OnMiss, Position};
use tidemark_replication::read::{Comparison, compare};

use crate::copy_status::{Condition, Status};
use crate::freshness::Forecast;
use crate::sabotage;

/// What to do with a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    Read,
    /// Wait until the copy's status changes.
    Wait,
    /// Reopen a copy that was closed as idle, and wait for that.
    Wake,
    Miss(Miss),
    /// Forward the read now, because waiting is expected to take longer.
    Forward(Miss),
}

/// The reason why the local copy does not meet a read's requirements.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Miss {
    /// The copy has not reached the bookmark's position.
    Behind {
        reached: Position,
    },
    /// The bookmark has the copy's epoch and sequence number, but another checksum.
    Lost {
        reached: Position,
    },
    /// The copy is not proved to be within the requested staleness.
    Old {
        staleness: Option<Duration>,
    },
    /// Nothing can be read here.
    Unreadable {
        reason: String,
    },
    /// The copy is closed, and the node cannot open more files.
    NoHandles,
    Gone,
}

/// What a read requires of a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Requirement {
    /// The oldest position that the read accepts.
    pub(crate) wanted: Option<Position>,
    /// The maximum staleness that the read accepts.
    pub(crate) bound: Option<Duration>,
    /// The proved upper bound on the copy's staleness.
    pub(crate) staleness: Option<Duration>,
    pub(crate) on_miss: OnMiss,
}

impl Requirement {
    fn is_fresh(&self) -> bool {
        self.bound
            .is_none_or(|bound| self.staleness.is_some_and(|known| known <= bound))
    }
}

/// Decides on a read. `forecast` is `None` when no time is left for waiting.
pub(crate) fn decide(
    status: &Status,
    requirement: &Requirement,
    forecast: Option<&Forecast>,
) -> Decision {
    if matches!(status.condition, Condition::Dropped | Condition::Closed) {
        return Decision::Miss(Miss::Gone);
    }
    if status.position.is_some() && sabotage::skips_wait() {
        return Decision::Read;
    }
    let may_wait = forecast.is_some();
    let may_forward = requirement.on_miss == OnMiss::Forward;
    // Forwarding costs one round trip, so waiting pays only if the next state is near. A read that cannot be forwarded waits for
    // the repair or the connection.
    let wait = may_wait && (status.expects_progress() || !may_forward);
    let unreadable = || {
        let reason = status.damage().unwrap_or("it is being opened or exchanged");
        Miss::Unreadable {
            reason: reason.to_owned(),
        }
    };
    let forwards = |lacking| may_forward && forecast.is_some_and(|o| o.forwards(lacking));
    let (miss, forward) = match (
        status.position.filter(|_| status.damage().is_none()),
        requirement.wanted,
    ) {
        (None, _) => (unreadable(), false),
        (Some(reached), Some(wanted)) if !reached.reached(&wanted) => {
            let same_epoch = reached.epoch == wanted.epoch;
            let lacking = same_epoch.then(|| wanted.seq.0.saturating_sub(reached.seq.0));
            (Miss::Behind { reached }, forwards(lacking))
        }
        (Some(reached), Some(wanted)) if compare(reached, wanted) == Comparison::Diverged => {
            return Decision::Miss(Miss::Lost { reached });
        }
        (Some(_), _) if !requirement.is_fresh() => {
            let staleness = requirement.staleness;
            let late = forecast.zip(requirement.bound);
            let late = late.is_some_and(|(forecast, bound)| forecast.should_forward_for(bound));
            (Miss::Old { staleness }, may_forward && late)
        }
        (Some(_), _) if status.readable() => return Decision::Read,
        (Some(_), _) if status.asleep() && may_wait => return Decision::Wake,
        (Some(_), _) => (unreadable(), false),
    };
    match (wait, forward) {
        (true, true) => Decision::Forward(miss),
        (true, false) => Decision::Wait,
        (false, _) => Decision::Miss(miss),
    }
}

/// Returns why `position` does not satisfy a read, if so. With [`OnMiss::Stale`] every position does.
pub(crate) fn check_position(
    position: Position,
    wanted: Option<Position>,
    on_miss: OnMiss,
) -> Option<Miss> {
    let read = Status {
        position: Some(position),
        condition: Condition::Detached,
    };
    let requirement = Requirement {
        wanted,
        bound: None,
        staleness: None,
        on_miss,
    };
    let Decision::Miss(miss) = decide(&read, &requirement, None) else {
        return None;
    };
    (on_miss != OnMiss::Stale).then_some(miss)
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{Epoch, Seq, StateChecksum};

    use super::*;

    fn at(epoch: u32, seq: u64) -> Position {
        let checksum = StateChecksum(seq ^ u64::from(epoch) << 40);
        Position {
            epoch: Epoch(epoch),
            seq: Seq(seq),
            checksum,
        }
    }

    fn check(
        (position, condition): (Option<Position>, Condition),
        wanted: Option<Position>,
        on_miss: OnMiss,
        may_wait: bool,
        expected: &Decision,
    ) {
        let status = Status {
            position,
            condition,
        };
        let requirement = Requirement {
            wanted,
            bound: None,
            staleness: None,
            on_miss,
        };
        let forecast = Forecast::default();
        let decision = decide(&status, &requirement, may_wait.then_some(&forecast));
        assert_eq!(
            decision, *expected,
            "{status:?} {wanted:?} {on_miss:?} {may_wait}"
        );
    }

    #[test]
    fn reached_bookmark_is_read_here_whether_or_not_anything_new_comes() {
        for condition in [
            Condition::Following,
            Condition::Detached,
            Condition::Resyncing,
        ] {
            for wanted in [None, Some(at(1, 4)), Some(at(1, 5))] {
                let here = (Some(at(1, 5)), condition.clone());
                check(here, wanted, OnMiss::Forward, true, &Decision::Read);
            }
        }
    }

    #[test]
    fn bookmark_of_an_earlier_epoch_is_reached_and_of_a_later_one_is_not() {
        let here = || (Some(at(2, 5)), Condition::Following);
        check(
            here(),
            Some(at(1, 900)),
            OnMiss::Forward,
            true,
            &Decision::Read,
        );
        check(
            here(),
            Some(at(3, 1)),
            OnMiss::Forward,
            true,
            &Decision::Wait,
        );
    }

    #[test]
    fn behind_waits_while_following_and_misses_when_time_is_up() {
        let here = || (Some(at(1, 5)), Condition::Following);
        let behind = Decision::Miss(Miss::Behind { reached: at(1, 5) });
        for on_miss in [OnMiss::Forward, OnMiss::Stale, OnMiss::Error] {
            check(here(), Some(at(1, 6)), on_miss, true, &Decision::Wait);
            check(here(), Some(at(1, 6)), on_miss, false, &behind);
        }
    }

    #[test]
    fn without_a_stream_forwarding_is_at_once_and_the_other_rules_wait() {
        let here = || (Some(at(1, 5)), Condition::Detached);
        let behind = Decision::Miss(Miss::Behind { reached: at(1, 5) });
        check(here(), Some(at(1, 6)), OnMiss::Forward, true, &behind);
        check(here(), Some(at(1, 6)), OnMiss::Stale, true, &Decision::Wait);
        check(here(), Some(at(1, 6)), OnMiss::Error, true, &Decision::Wait);
    }

    #[test]
    fn damaged_copy_is_never_read() {
        let here = || (None, Condition::Damaged("torn".into()));
        let miss = Decision::Miss(Miss::Unreadable {
            reason: "torn".to_owned(),
        });
        check(here(), None, OnMiss::Forward, true, &miss);
        check(here(), None, OnMiss::Stale, true, &Decision::Wait);
        check(here(), None, OnMiss::Stale, false, &miss);
        // A damaged copy is not read even if a position is published by mistake.
        let wrong = (Some(at(1, 9)), Condition::Damaged("torn".into()));
        check(wrong, Some(at(1, 1)), OnMiss::Error, false, &miss);
    }

    #[test]
    fn sleeping_copy_is_woken_for_what_it_has_and_left_alone_for_what_it_has_not() {
        for following in [false, true] {
            let here = || (Some(at(1, 5)), Condition::Asleep { following });
            check(
                here(),
                Some(at(1, 5)),
                OnMiss::Forward,
                true,
                &Decision::Wake,
            );
            check(here(), None, OnMiss::Error, true, &Decision::Wake);
            let behind = Decision::Miss(Miss::Behind { reached: at(1, 5) });
            check(here(), Some(at(1, 6)), OnMiss::Error, true, &Decision::Wait);
            check(here(), Some(at(1, 6)), OnMiss::Error, false, &behind);
            let at_once = if following { &Decision::Wait } else { &behind };
            check(here(), Some(at(1, 6)), OnMiss::Forward, true, at_once);
        }
    }

    #[test]
    fn equal_place_with_other_content_is_a_lost_history() {
        let other = Position {
            checksum: StateChecksum(0),
            ..at(1, 5)
        };
        let lost = Decision::Miss(Miss::Lost { reached: at(1, 5) });
        let here = (Some(at(1, 5)), Condition::Following);
        check(here, Some(other), OnMiss::Forward, true, &lost);
    }

    #[test]
    fn read_that_went_back_is_a_miss_unless_any_state_will_do() {
        let other = Position {
            checksum: StateChecksum(0),
            ..at(1, 5)
        };
        let behind = Some(Miss::Behind { reached: at(1, 5) });
        let lost = Some(Miss::Lost { reached: at(1, 5) });
        for on_miss in [OnMiss::Forward, OnMiss::Error] {
            assert_eq!(check_position(at(1, 5), Some(at(1, 6)), on_miss), behind);
            assert_eq!(check_position(at(1, 5), Some(other), on_miss), lost);
            assert_eq!(check_position(at(1, 5), Some(at(1, 5)), on_miss), None);
            assert_eq!(check_position(at(1, 5), None, on_miss), None);
        }
        for wanted in [at(1, 6), other, at(1, 5)] {
            assert_eq!(check_position(at(1, 5), Some(wanted), OnMiss::Stale), None);
        }
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Returns the decision for a read whose bookmark is `lacking` transactions ahead of a connected copy.
    fn outcome(lacking: u64, on_miss: OnMiss, forecast: Forecast) -> Decision {
        let here = Status {
            position: Some(at(1, 5)),
            condition: Condition::Following,
        };
        let requirement = Requirement {
            wanted: Some(at(1, 5 + lacking)),
            bound: None,
            staleness: None,
            on_miss,
        };
        decide(&here, &requirement, Some(&forecast))
    }

    #[test]
    fn stream_that_is_not_late_is_waited_for_however_much_is_lacking() {
        let forecast = Forecast {
            round_trip: Some(ms(80)),
            delay: ms(90),
            pace: Some(ms(900)),
            ..Forecast::default()
        };
        for lacking in [1, 1000] {
            assert_eq!(outcome(lacking, OnMiss::Forward, forecast), Decision::Wait);
        }
    }

    #[test]
    fn late_stream_is_waited_for_only_if_what_is_lacking_comes_before_an_answer_would() {
        let hopeless = Decision::Forward(Miss::Behind { reached: at(1, 5) });
        let forecast = Forecast {
            round_trip: Some(ms(80)),
            delay: ms(2000),
            pace: Some(ms(10)),
            ..Forecast::default()
        };
        assert_eq!(outcome(2, OnMiss::Forward, forecast), Decision::Wait);
        assert_eq!(outcome(100, OnMiss::Forward, forecast), hopeless);
        let silent = Forecast {
            pace: None,
            ..forecast
        };
        assert_eq!(outcome(1, OnMiss::Forward, silent), hopeless);
        for on_miss in [OnMiss::Stale, OnMiss::Error] {
            assert_eq!(outcome(100, on_miss, forecast), Decision::Wait, "{on_miss}");
        }
    }

    #[test]
    fn what_was_received_and_takes_long_to_apply_is_not_waited_for() {
        let forecast = Forecast {
            round_trip: Some(ms(30)),
            delay: ms(30),
            pace: Some(ms(900)),
            work: Some(ms(5)),
            backlog: true,
        };
        let hopeless = Decision::Forward(Miss::Behind { reached: at(1, 5) });
        assert_eq!(outcome(3, OnMiss::Forward, forecast), Decision::Wait);
        assert_eq!(outcome(50, OnMiss::Forward, forecast), hopeless);
    }

    #[test]
    fn bound_is_met_by_what_is_proved_and_waited_for_only_if_a_proof_can_come_in_time() {
        let check = |bound, staleness, on_miss, expected: &Decision| {
            let here = Status {
                position: Some(at(1, 5)),
                condition: Condition::Following,
            };
            let requirement = Requirement {
                wanted: Some(at(1, 4)),
                bound: Some(ms(bound)),
                staleness,
                on_miss,
            };
            let forecast = Forecast {
                round_trip: Some(ms(80)),
                delay: ms(82),
                ..Forecast::default()
            };
            let decision = decide(&here, &requirement, Some(&forecast));
            assert_eq!(decision, *expected, "{requirement:?}");
        };
        let old = |staleness| Miss::Old { staleness };
        check(200, Some(ms(200)), OnMiss::Forward, &Decision::Read);
        check(200, Some(ms(201)), OnMiss::Forward, &Decision::Wait);
        check(200, None, OnMiss::Forward, &Decision::Wait);
        let known = Some(ms(201));
        check(50, known, OnMiss::Forward, &Decision::Forward(old(known)));
        check(50, known, OnMiss::Error, &Decision::Wait);
    }

    #[test]
    fn cut_off_copy_meets_a_bound_for_as_long_as_its_last_proof_does() {
        let check = |staleness, may_wait: bool, expected: &Decision| {
            let here = Status {
                position: Some(at(1, 5)),
                condition: Condition::Detached,
            };
            let requirement = Requirement {
                wanted: None,
                bound: Some(ms(500)),
                staleness: Some(ms(staleness)),
                on_miss: OnMiss::Error,
            };
            let forecast = Forecast::default();
            let decision = decide(&here, &requirement, may_wait.then_some(&forecast));
            assert_eq!(decision, *expected, "{requirement:?}");
        };
        check(500, true, &Decision::Read);
        check(501, true, &Decision::Wait);
        let staleness = Some(ms(501));
        check(501, false, &Decision::Miss(Miss::Old { staleness }));
    }
}
