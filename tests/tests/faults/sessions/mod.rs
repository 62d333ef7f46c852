//! The four guarantees of a session, over the REST API and a Worker's binding, at three replicas that lag.
//!
//! A client with a bookmark must never read an older state, whatever happens to the link between its replica and the primary.
//! Links slow down, stall and break, old connections deliver after newer ones, and messages are duplicated and reordered.
//!
//! The test also fails if the careless clients, which send no bookmark, miss no guarantee: then it has tested nothing.

use std::time::Duration;

use tidemark_deploy::{Direction, Link};
use tidemark_tests::{Disruptions, LaggingCluster, Seed, Sessions, StreamProxy, rounds, wait};

use crate::node_program;

/// Sessions for each of the REST API, the binding, and both in turn.
const EACH: u32 = 4;
/// A client's mean pause between two requests.
const REST: Duration = Duration::from_millis(20);
/// The number of reads to wait for during and after each link fault.
const READS: std::ops::Range<usize> = 50..200;
/// One-way delays.
const DELAYS_MS: std::ops::Range<u64> = 20..120;
/// Most jitter.
const JITTER_MAX_MS: u64 = 100;
/// Chance of a message to be disrupted.
const DISRUPTION_CHANCE: f64 = 0.25;
/// The minimum number of disrupted messages per fault.
const DISRUPTIONS_MIN: u64 = 10;
/// How often each provoked condition must occur for the run to be meaningful.
const SEEN_MIN: usize = 10;

/// What happens to one replica's link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LinkFault {
    /// The link gets a new delay and jitter.
    Change,
    /// Nothing flows for a while, in either direction or in one.
    Pause,
    /// Every connection breaks.
    Sever,
    /// Connections are held; when the replica has made new ones, what was held arrives.
    Overtake,
    /// Stream messages are duplicated, replayed late, or reordered.
    Disrupt,
}

const FAULTS: [LinkFault; 5] = [
    LinkFault::Change,
    LinkFault::Pause,
    LinkFault::Sever,
    LinkFault::Overtake,
    LinkFault::Disrupt,
];

impl LinkFault {
    async fn inject(self, cluster: &LaggingCluster, at: usize, random: &mut fastrand::Rng) {
        let link = &cluster.links[at];
        match self {
            Self::Change => link.relay.set_link(some_link(random)),
            Self::Pause => match random.choice([Direction::ToTarget, Direction::FromTarget]) {
                Some(direction) if random.bool() => link.relay.cut(direction),
                _ => link.relay.cut_both(),
            },
            Self::Sever => link.proxy.sever(),
            Self::Overtake => {
                let before = link.proxy.streams();
                link.proxy.hold();
                wait::soon("the replica connects anew", async || {
                    (link.proxy.streams() > before).then_some(())
                })
                .await;
            }
            Self::Disrupt => {
                let before = disruptions(&link.proxy);
                link.proxy.disrupt(DISRUPTION_CHANCE);
                wait::soon("messages are disrupted", async || {
                    (disruptions(&link.proxy) >= before + DISRUPTIONS_MIN).then_some(())
                })
                .await;
            }
        }
    }

    fn undo(self, cluster: &LaggingCluster, at: usize) {
        let link = &cluster.links[at];
        match self {
            Self::Change | Self::Sever => {}
            Self::Pause => link.relay.heal_both(),
            Self::Overtake => link.proxy.release(),
            Self::Disrupt => link.proxy.disrupt(0.0),
        }
    }
}

fn some_link(random: &mut fastrand::Rng) -> Link {
    Link {
        delay: Duration::from_millis(random.u64(DELAYS_MS)),
        jitter: Duration::from_millis(random.u64(..=JITTER_MAX_MS)),
        ..Link::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_at_lagging_replicas_keep_their_guarantees_and_others_go_back() {
    let seed = Seed::of("sessions_at_lagging_replicas_keep_their_guarantees_and_others_go_back");
    let mut random = seed.stream(0);
    let mut cluster = LaggingCluster::start(node_program(), random.u64(..)).await;
    for link in &cluster.links {
        link.relay.set_link(some_link(&mut random));
    }
    let mut sessions = Sessions::start(&cluster, seed, EACH, REST).await;
    // Inject each kind of fault in shuffled order, on a random replica.
    let mut troubles = Vec::new();
    for round in 0..rounds(10) {
        if troubles.is_empty() {
            troubles = FAULTS.to_vec();
            random.shuffle(&mut troubles);
        }
        let trouble = troubles.pop().expect("it was filled");
        let at = random.usize(..cluster.links.len());
        eprintln!(
            "round {round}: {trouble:?} at {}",
            cluster.replicas[at].name()
        );
        trouble.inject(&cluster, at, &mut random).await;
        sessions.reads(random.usize(READS)).await;
        trouble.undo(&cluster, at);
        sessions.reads(random.usize(READS)).await;
    }
    let findings = sessions.check(&cluster).await;

    // Control: the clients without bookmarks must have seen stale reads.
    assert!(
        findings.summary.stale_reads() >= SEEN_MIN,
        "{}",
        findings.summary
    );
    for guarantee in ["read your writes", "monotonic reads"] {
        let broken = findings.careless.get(guarantee).copied().unwrap_or(0);
        assert!(broken >= SEEN_MIN, "{guarantee}: {broken}");
    }
    // Count how often sessions made a replica wait or forward.
    let (mut held_up, mut noticed) = (0, 0);
    for replica in &cluster.replicas {
        let metrics = replica.api().get("/metrics").await.expect("metrics").text;
        let waited = sum(&metrics, "tidemark_replica_waits_total", "met");
        let forwarded = sum(&metrics, "tidemark_replica_forwards_total", "behind");
        eprintln!(
            "{}: {waited} reads waited until they could be answered, {forwarded} were forwarded because they could not",
            replica.name()
        );
        held_up += waited + forwarded;
        noticed += sum(&metrics, "tidemark_replica_resyncs_total", "base");
        noticed += sum(&metrics, "tidemark_replica_disconnects_total", "protocol");
    }
    assert!(held_up >= SEEN_MIN, "{held_up}");
    eprintln!("streams that did not fit were noticed {noticed} times");
    let disruptions: u64 = cluster
        .links
        .iter()
        .map(|link| disruptions(&link.proxy))
        .sum();
    assert!(noticed > 0 || disruptions == 0, "{disruptions} messages");
    for (link, replica) in cluster.links.iter().zip(&cluster.replicas) {
        let (streams, disruptions) = (link.proxy.streams(), link.proxy.disruptions());
        eprintln!("{}: {streams} streams, {disruptions:?}", replica.name());
    }
    cluster.stop().await;
}

fn disruptions(proxy: &StreamProxy) -> u64 {
    let Disruptions {
        swapped,
        doubled,
        replayed,
    } = proxy.disruptions();
    swapped + doubled + replayed
}

/// The sum of a counter's lines with this label.
fn sum(metrics: &str, name: &str, label: &str) -> usize {
    let label = format!("\"{label}\"");
    let lines = metrics
        .lines()
        .filter(|line| line.starts_with(name) && line.contains(&label));
    let value = |line: &str| line.rsplit(' ').next()?.parse::<usize>().ok();
    lines.filter_map(value).sum()
}
