//! The client must use the nearest available node, and spend few probes on finding it.

use tidemark_protocol::Term;
use tidemark_protocol::cluster::{ClusterCell, ClusterNode};
use tidemark_protocol::placement::{CellId, CellState};

use super::*;

const EVERY: Duration = Duration::from_secs(10);
const CLUSTER: Option<ClusterId> = Some(ClusterId(0xc1));
const MIDDLE: f64 = 0.5;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn url(name: &str) -> NodeUrl {
    format!("http://{name}").into()
}

fn seen(node: u64, round_trip: Duration) -> Option<ProbeResult> {
    Some(ProbeResult {
        node: Some(NodeId(node)),
        region: None,
        role: None,
        cluster: CLUSTER,
        round_trip,
    })
}

/// A cluster map from the leader, listing `nodes` as (id, address).
fn map(nodes: &[(u64, &str)]) -> ClusterMap {
    let node = |(number, name): &(u64, &str)| ClusterNode {
        node: NodeId(*number),
        role: Role::Replica,
        region: "WEUR".parse().expect("a region"),
        url: Some(url(name).to_string()),
        leading: false,
        voter: false,
        behind: None,
        lag_ms: None,
        cells: Vec::new(),
        parent: None,
    };
    ClusterMap {
        drawn_by: NodeId(1),
        cluster: CLUSTER,
        complete: true,
        term: Term(1),
        commits: 0,
        cells: Vec::new(),
        nodes: nodes.iter().map(node).collect(),
    }
}

/// A node selection with a manual clock.
struct World {
    selection: NodeSelection,
    now: Instant,
}

impl World {
    fn of(given: &[&str]) -> Self {
        Self {
            selection: NodeSelection::new(given.iter().map(|name| url(name)), EVERY),
            now: Instant::now(),
        }
    }

    fn apply_map(&mut self, map: &ClusterMap) {
        self.selection.apply_map(map, |url| Some(url.into()));
    }

    /// Runs a probe round in which only the nodes in `found` respond (address, id, round trip). Returns the probed URLs.
    fn begin_round(&mut self, found: &[(&str, u64, Duration)]) -> Vec<NodeUrl> {
        self.selection.begin_round(self.now);
        let probes = self.selection.probes(self.now);
        for probe in &probes {
            let there = found.iter().find(|(name, ..)| url(name) == *probe);
            let result = there.and_then(|(_, node, far)| seen(*node, *far));
            self.selection.record_probe(probe, result);
        }
        self.selection.end_round(self.now, MIDDLE);
        probes
    }

    fn record_failure(&mut self, name: &str) {
        self.selection.record_failure(&url(name), self.now, MIDDLE);
    }

    #[track_caller]
    fn asks(&self, name: &str) {
        assert_eq!(
            *self.selection.current(),
            url(name),
            "{:#?}",
            self.selection
        );
    }
}

#[test]
fn first_given_node_is_used_until_a_round_finds_the_nearest() {
    let mut world = World::of(&["lb", "far"]);
    world.asks("lb");
    world.apply_map(&map(&[(7, "near")]));
    world.asks("lb");
    world.begin_round(&[("lb", 1, ms(90)), ("far", 2, ms(200)), ("near", 7, ms(3))]);
    world.asks("near");
}

#[test]
fn nodes_at_about_the_same_distance_do_not_alternate() {
    let mut world = World::of(&["a", "b"]);
    world.begin_round(&[("a", 1, ms(50)), ("b", 2, ms(45))]);
    world.asks("a");
    // Both nodes are within a millisecond: saving a fraction of that is not worth a switch either.
    let mut world = World::of(&["a", "b"]);
    world.begin_round(&[("a", 1, ms(1)), ("b", 2, Duration::from_micros(400))]);
    world.asks("a");
    world.begin_round(&[("a", 1, ms(1)), ("b", 2, ms(1))]);
    world.asks("a");
}

#[test]
fn one_slow_probe_changes_nothing_and_a_lasting_delay_does() {
    let mut world = World::of(&["a", "b"]);
    let calm = [("a", 1, ms(20)), ("b", 2, ms(40))];
    let slow = [("a", 1, ms(60)), ("b", 2, ms(40))];
    world.begin_round(&calm);
    world.begin_round(&slow);
    world.asks("a");
    for _ in 0..10 {
        world.begin_round(&slow);
    }
    world.asks("b");
    for _ in 0..10 {
        world.begin_round(&calm);
    }
    world.asks("a");
}

#[test]
fn node_that_fails_is_left_at_once_for_the_next_nearest_and_returned_to() {
    let near_to_far = [("a", 1, ms(10)), ("b", 2, ms(50)), ("c", 3, ms(90))];
    let mut world = World::of(&["c", "b", "a"]);
    world.begin_round(&near_to_far);
    world.asks("a");
    world.record_failure("a");
    world.asks("b");
    // Node "a" is still down in the next probe round.
    world.now += EVERY;
    world.begin_round(&near_to_far[1..]);
    world.asks("b");
    world.now += EVERY;
    world.begin_round(&near_to_far);
    world.asks("a");
}

#[test]
fn penalty_doubles_with_each_failure_in_a_row_and_counts_a_crowd_once() {
    let both = [("a", 1, ms(10)), ("b", 2, ms(50))];
    let mut world = World::of(&["a", "b"]);
    world.begin_round(&both);
    let left_for = |world: &mut World| {
        for _ in 0..100 {
            world.record_failure("a");
        }
        world.asks("b");
        let begun = world.now;
        loop {
            world.begin_round(&both);
            if *world.selection.current() == url("a") {
                return world.now - begun;
            }
            world.now += ms(100);
        }
    };
    let times: Vec<_> = (0..9).map(|_| left_for(&mut world)).collect();
    let seconds: Vec<_> = times.iter().map(Duration::as_secs).collect();
    assert_eq!(seconds, [1, 2, 4, 8, 16, 32, 60, 60, 60]);
    // A success resets the penalty.
    world.selection.record_success(&url("a"), "shop");
    assert_eq!(left_for(&mut world).as_secs(), 1);
}

#[test]
fn when_nobody_is_fit_all_are_tried_and_the_first_to_answer_stays() {
    let mut world = World::of(&["a", "b", "c"]);
    world.begin_round(&[("a", 1, ms(1)), ("b", 2, ms(9)), ("c", 3, ms(20))]);
    let mut asked = Vec::new();
    for _ in 0..3 {
        let current = Arc::clone(world.selection.current());
        world.selection.record_failure(&current, world.now, MIDDLE);
        asked.push(current);
        world.now += ms(10);
    }
    assert_eq!(asked, [url("a"), url("b"), url("c")]);
    // The node whose penalty expires first is chosen.
    world.asks("a");
    assert_eq!(world.selection.reachable_count(), 3);
}

#[test]
fn somebody_else_at_an_address_of_the_map_is_not_asked() {
    let mut world = World::of(&["given"]);
    world.apply_map(&map(&[(7, "told")]));
    let given = ("given", 1, ms(80));
    world.begin_round(&[given, ("told", 8, ms(1))]);
    world.asks("given");
    // The node id matches, but the cluster id differs or is missing.
    for cluster in [Some(ClusterId(0xc2)), None] {
        let stranger = seen(7, ms(1)).map(|seen| ProbeResult { cluster, ..seen });
        world.selection.record_probe(&url("told"), stranger);
        world.selection.end_round(world.now, MIDDLE);
        world.asks("given");
    }
    // That address has never answered, so it is not probed again soon.
    let there = [given, ("told", 7, ms(1))];
    assert_eq!(world.begin_round(&there), [url("given")]);
    world.now += EVERY * ROUNDS_PER_MAP;
    world.begin_round(&there);
    world.asks("told");
    // A given address may answer as any node, since a balancer has several behind it.
    world.begin_round(&[("given", 3, ms(80)), ("told", 8, ms(1))]);
    world.asks("given");
}

#[test]
fn nobody_unknown_is_asked_however_bad_all_else_is() {
    let mut world = World::of(&["given", "other"]);
    world.apply_map(&map(&[(7, "told")]));
    world.begin_round(&[]);
    for _ in 0..20 {
        let current = Arc::clone(world.selection.current());
        assert_ne!(current, url("told"));
        world.selection.record_failure(&current, world.now, MIDDLE);
        world.now += ms(300);
        world.begin_round(&[("told", 8, ms(1))]);
    }
    // A verified address may be tried even after it was silent, until a different node is found there.
    world.now += EVERY * ROUNDS_PER_MAP;
    world.begin_round(&[("told", 7, ms(1))]);
    world.asks("told");
    world.begin_round(&[]);
    world.asks("told");
    world.begin_round(&[("told", 8, ms(1))]);
    assert_ne!(*world.selection.current(), url("told"));
    // An address is also dropped if the map assigns it to another node.
    world.now += EVERY * ROUNDS_PER_MAP;
    world.begin_round(&[("told", 7, ms(1))]);
    world.asks("told");
    world.apply_map(&map(&[(9, "told")]));
    assert_ne!(*world.selection.current(), url("told"));
}

#[test]
fn replica_that_lost_its_primary_is_left_though_it_answers() {
    let mut world = World::of(&["given"]);
    let both = [("given", 1, ms(80)), ("told", 7, ms(1))];
    world.apply_map(&map(&[(1, "given"), (7, "told")]));
    world.begin_round(&both);
    world.asks("told");
    let without = map(&[(1, "given")]);
    // A map from a non-leader may lack nodes.
    let told = ClusterMap {
        complete: false,
        ..without.clone()
    };
    world.apply_map(&told);
    world.begin_round(&both);
    world.asks("told");
    world.apply_map(&without);
    world.begin_round(&both);
    world.asks("given");
    assert_eq!(
        world.selection.map_source(),
        Some(url("given")),
        "to see it come back"
    );
    world.apply_map(&map(&[(1, "given"), (7, "told")]));
    world.begin_round(&both);
    world.asks("told");
}

#[test]
fn rounds_and_their_probes_are_bounded() {
    let names: Vec<_> = (0..30).map(|number| format!("node-{number}")).collect();
    let nodes: Vec<_> = (0..30).zip(names.iter().map(String::as_str)).collect();
    let found = nodes.iter().map(|(n, name)| (*name, *n, ms(10 + 3 * n)));
    let found: Vec<_> = found.collect();
    let mut world = World::of(&["node-29"]);
    world.apply_map(&map(&nodes));
    let mut probed = std::collections::BTreeSet::new();
    let mut maps = 0;
    for _ in 0..12 {
        assert!(world.selection.begin_round_if_due(world.now));
        if world.selection.map_source().is_some() {
            maps += 1;
            world.apply_map(&map(&nodes));
        }
        let probes = world.selection.probes(world.now);
        assert!(probes.len() <= PROBES_MAX, "{probes:?}");
        for url in &probes {
            let (_, node, far) = found
                .iter()
                .find(|one| super::tests::url(one.0) == *url)
                .expect("one of them");
            world.selection.record_probe(url, seen(*node, *far));
        }
        probed.extend(probes);
        world.selection.end_round(world.now, MIDDLE);
        assert!(!world.selection.begin_round_if_due(world.now + EVERY / 2));
        world.now += EVERY;
    }
    assert_eq!(maps, 2);
    assert_eq!(probed.len(), 30, "everybody has had a turn");
    world.asks("node-0");
}

#[test]
fn churn_of_addresses_is_forgotten_and_those_given_are_not() {
    let mut world = World::of(&["given"]);
    for generation in 0..100 {
        let name = format!("pod-{generation}");
        world.apply_map(&map(&[(1, "given"), (1000 + generation, &name)]));
        world.begin_round(&[("given", 1, ms(5))]);
    }
    assert!(world.selection.candidates.len() <= CANDIDATES_MAX);
    let newest = world
        .selection
        .candidates
        .last()
        .map(|place| Arc::clone(&place.url));
    assert_eq!(newest, Some(url("pod-99")));
    world.asks("given");
}

#[test]
fn jitter_stays_within_a_quarter() {
    for (jitter, expected) in [
        (0.0, ms(750)),
        (0.5, ms(1000)),
        (1.0, ms(1250)),
        (7.0, ms(1250)),
    ] {
        assert_eq!(jittered(ms(1000), jitter), expected);
    }
}

/// A cluster of `cells` cells, with a voter and a replica at these distances, and a far replica.
fn world_of_cells(cells: u8, voter: Duration, replica: Duration) -> World {
    let mut told = map(&[(1, "voter"), (2, "replica"), (3, "far")]);
    told.nodes[0].role = Role::Primary;
    told.cells.extend((0..cells).map(|id| ClusterCell {
        id: CellId(id.into()),
        region: "WEUR".parse().expect("a region"),
        state: CellState::Open,
        away: false,
        backup: None,
    }));
    let mut world = World::of(&["voter"]);
    world.apply_map(&told);
    world.begin_round(&[
        ("voter", 1, voter),
        ("replica", 2, replica),
        ("far", 3, ms(90)),
    ]);
    world
}

#[test]
fn with_cells_a_replica_wins_only_among_equally_near_nodes() {
    world_of_cells(2, ms(20), ms(21)).asks("replica");
    world_of_cells(2, ms(1), Duration::from_micros(1400)).asks("replica");
    world_of_cells(2, ms(20), ms(24)).asks("voter");
    world_of_cells(0, ms(20), ms(21)).asks("voter");

    let mut world = world_of_cells(2, ms(20), ms(21));
    world.record_failure("replica");
    world.asks("voter");
}

#[test]
fn failures_of_a_far_cell_send_no_other_database_on_a_detour() {
    let World { mut selection, now } = world_of_cells(2, ms(1), ms(30));
    for name in ["voter", "replica", "far", "voter"] {
        assert_eq!(*selection.current_for("abroad", now), url(name));
        selection.record_refusal(&url(name), "abroad", now, MIDDLE);
        assert_eq!(*selection.current_for("next-door", now), url("voter"));
    }
    selection.record_success(&url("far"), "abroad");
    assert_eq!(*selection.current_for("abroad", now), url("far"));
    assert_eq!(*selection.current_for("abroad", now + EVERY), url("voter"));

    for number in 0..1000 {
        selection.record_refusal(&url("voter"), &number.to_string(), now + ms(number), MIDDLE);
    }
    assert_eq!(
        selection.candidates[0].database_penalties.len(),
        DATABASES_AVOIDED_MAX
    );
}

#[test]
fn neighbours_on_a_later_map_replace_far_nodes() {
    let names: Vec<String> = (0..100).map(|number| format!("n{number}")).collect();
    let mut nodes: Vec<_> = (0..).zip(names.iter().map(String::as_str)).collect();
    let mut world = World::of(&["n0"]);
    world.apply_map(&map(&nodes));
    assert!(world.selection.candidate(&url("n99")).is_none());
    nodes.reverse();
    world.apply_map(&map(&nodes));
    assert!(world.selection.candidate(&url("n99")).is_some());
    assert_eq!(world.selection.candidates.len(), CANDIDATES_MAX);
}
