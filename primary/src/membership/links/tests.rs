//! A leader resigns if its links are at fault and another voter would do better, and in no other case.

use tidemark_protocol::Incarnation;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// What node 1, the leader, sees of a follower.
#[derive(Clone, Copy, PartialEq)]
enum Follower {
    Sound,
    Down,
    /// It answers probes, and acknowledges no entries.
    SlowDisk,
    /// It acknowledges entries, and answers probes too late.
    Busy,
    /// Like `Busy`, but it acknowledges entries only every third second.
    Halting,
    /// Only heartbeats reach it.
    SmallPackets,
    /// It reports that it has not reached these nodes for a minute.
    Misses(&'static [u64]),
}
use Follower::*;

/// Returns the seconds of the first minute at which the leader resigns, if it is elected again each time.
fn resignations(followers: &[Follower]) -> Vec<u32> {
    resignations_after_overload(0, followers)
}

/// Like [`resignations`], for a leader that is overloaded for the first `seconds`.
fn resignations_after_overload(seconds: u32, followers: &[Follower]) -> Vec<u32> {
    let (mut links, begun) = (Links::new(NodeId(1), 1), Instant::now());
    links.note_progress(&[], Some(LogIndex(0)), begun);
    let mut found = Vec::new();
    for second in 1..60_u32 {
        let (now, appended) = (begun + SECOND * second, LogIndex(second.into()));
        let mut members = Vec::new();
        for (node, &follower) in (2..).map(NodeId).zip(followers) {
            let mut report = LinkReport::default();
            if let Misses(missed) = follower {
                report.failing.extend(missed.iter().map(|to| FailingLink {
                    from: node,
                    to: NodeId(*to),
                    ms: 60_000,
                }));
            }
            match follower {
                Down | Busy | Halting | SmallPackets => links.note_failure(node, now - SECOND, now),
                Sound | SlowDisk | Misses(_) => links.note_answer(node, report),
            }
            members.push(MemberStatus {
                node,
                address: String::new(),
                incarnation: Incarnation(1),
                voter: true,
                matched: match follower {
                    Sound | Busy | Misses(_) => Some(appended),
                    Halting => Some(LogIndex(appended.0 / 3)),
                    Down | SlowDisk | SmallPackets => None,
                },
                silent: (follower != Down).then_some(Duration::ZERO),
            });
        }
        links.note_progress(&members, Some(appended), now);
        if second <= seconds {
            links.note_overload(now);
        }
        if links.should_resign(now) {
            links.note_resignation(now);
            found.push(second);
        }
    }
    found
}

#[test]
fn leader_with_broken_links_to_a_majority_resigns_but_not_again_at_once() {
    for lost in [SmallPackets, Misses(&[1])] {
        assert_eq!(resignations(&[lost, lost]), [4, 34]);
        assert_eq!(resignations(&[lost, SmallPackets, Sound, Down]), [4, 34]);
    }
}

#[test]
fn leader_stays_if_it_has_a_majority_or_no_other_voter_would_do_better() {
    assert!(resignations(&[SmallPackets, Sound]).is_empty());
    assert!(resignations(&[Misses(&[1]), Sound]).is_empty());
    assert!(resignations(&[SmallPackets, Down]).is_empty());
    assert!(resignations(&[SlowDisk, SlowDisk]).is_empty());
    assert!(resignations(&[Busy, Busy]).is_empty());
    assert!(resignations(&[Misses(&[1, 3]), Misses(&[1, 2])]).is_empty());
}

#[test]
fn voter_may_not_lead_while_it_is_not_reached_or_has_just_resigned() {
    let (this, other, begun) = (NodeId(1), NodeId(2), Instant::now());
    let (mut links, mut its_links) = (Links::new(this, 1), Links::new(other, 1));
    links.note_failure(other, begun, begun + SECOND * 9);
    assert!(links.may_lead(other), "one pause breaks no link");
    links.note_failure(other, begun + SECOND * 9, begun + SECOND * 10);
    assert_eq!(links.broken(), [(this, other)]);
    assert!(!links.may_lead(other));

    its_links.note_resignation(begun);
    links.note_answer(other, its_links.report(begun + SECOND * 11));
    assert!(!links.may_lead(other));
    links.note_answer(other, its_links.report(begun + RESIGNED_FOR));
    assert!(links.may_lead(other));
}

#[test]
fn load_causes_no_resignation_and_hides_no_link_that_drops_entries() {
    assert!(resignations(&[Halting, Halting]).is_empty());
    assert_eq!(resignations_after_overload(40, &[Misses(&[1]); 2]), [43]);
    assert_eq!(resignations_after_overload(60, &[SmallPackets; 2]), [4, 34]);
}

#[test]
fn transfer_prefers_a_voter_that_may_lead_if_that_one_answers() {
    let mut members = [1, 2, 3].map(|node| MemberStatus {
        node: NodeId(node),
        address: String::new(),
        incarnation: Incarnation(1),
        voter: true,
        matched: Some(LogIndex(10 - node)),
        silent: Some(Duration::ZERO),
    });
    let mut links = Links::new(NodeId(1), 1);
    assert_eq!(links.successor(&members), None);
    links.note_answer(
        NodeId(2),
        LinkReport {
            resigned: true,
            ..LinkReport::default()
        },
    );
    assert_eq!(links.successor(&members), Some(NodeId(3)));
    members[2].silent = Some(SILENT_AFTER);
    assert_eq!(links.successor(&members), None);
}
