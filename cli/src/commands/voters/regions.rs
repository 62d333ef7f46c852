//! The part of `tidemark voters status` about regions: which region outages the cell survives, and warnings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidemark_protocol::cell::{CellMember, CellStatus, ROUND_TRIP_MS_MAX};
use tidemark_protocol::{NodeId, Region};

use super::short;

/// The allowance for processing time in a measured round trip, in milliseconds.
const PROCESSING_MS: u64 = 5;
/// A voter counts as down after this long without a response.
const DOWN_AFTER: Duration = Duration::from_secs(3);

/// The lines below the table of members.
pub(super) fn remarks(cell: &CellStatus) -> Vec<String> {
    let voters: Vec<_> = cell.members.iter().filter(|member| member.voter).collect();
    let mut lines = region_loss_lines(cell, &voters);
    lines.extend(latency_warnings(cell, &voters));
    lines.extend(leader_region_line(&voters));
    for member in &cell.members {
        lines.extend(member.outside.iter().map(|jurisdiction| {
            format!(
                "warning: node {} holds databases of jurisdiction '{jurisdiction}' outside it: replace it by a node within it",
                short(member.node)
            )
        }));
    }
    lines
}

/// Returns one line per region, stating whether the cell would keep a quorum if that region failed.
fn region_loss_lines(cell: &CellStatus, voters: &[&CellMember]) -> Vec<String> {
    if let Some(unknown) = voters.iter().find(|voter| voter.region.is_none()) {
        let node = short(unknown.node);
        return vec![format!(
            "loss of a region: cannot tell, the region of node {node} is not known"
        )];
    }
    let is_down = |voter: &CellMember| {
        let silent = voter.silent_ms.map(Duration::from_millis);
        // Only the leader reports `behind`. It contacts all voters, so in its status one that never responded is down.
        let seen_by_leader = voters.iter().any(|voter| voter.behind.is_some());
        cell.leader != Some(voter.node)
            && silent.map_or(seen_by_leader, |silent| silent >= DOWN_AFTER)
    };
    let all = voters.len();
    let loss = |region: &Region| {
        let left = voters
            .iter()
            .filter(|voter| voter.region.as_ref() != Some(region));
        let (up, left) = (
            left.clone().filter(|voter| !is_down(voter)).count(),
            left.count(),
        );
        let verdict = if left * 2 <= all {
            format!("not survived, {left} of {all} voters are elsewhere")
        } else if up * 2 <= all {
            format!("not survived now, only {up} of the {left} voters elsewhere can be reached")
        } else {
            "survived".to_owned()
        };
        format!("loss of {region}: {verdict}")
    };
    regions(voters).into_iter().map(loss).collect()
}

fn regions<'a>(voters: &[&'a CellMember]) -> BTreeSet<&'a Region> {
    voters
        .iter()
        .filter_map(|voter| voter.region.as_ref())
        .collect()
}

/// A warning for each pair of voters that are too far apart.
fn latency_warnings(cell: &CellStatus, voters: &[&CellMember]) -> Vec<String> {
    let votes = |node: NodeId| voters.iter().any(|voter| voter.node == node);
    let mut pairs = BTreeMap::new();
    for trip in cell
        .round_trips
        .iter()
        .filter(|trip| votes(trip.from) && votes(trip.to))
    {
        let pair = (trip.from.min(trip.to), trip.from.max(trip.to));
        let shortest = pairs.entry(pair).or_insert(trip.ms);
        *shortest = trip.ms.min(*shortest);
    }
    pairs.retain(|_, ms| *ms > ROUND_TRIP_MS_MAX + PROCESSING_MS);
    let warning = |((one, other), ms)| {
        format!(
            "warning: a round trip between voters {} and {} takes {ms} ms; above {ROUND_TRIP_MS_MAX} ms the cell may keep \
             electing",
            short(one),
            short(other)
        )
    };
    pairs.into_iter().map(warning).collect()
}

/// Returns a line about the preferred leader region (`lead-in`), if any voter sets it.
fn leader_region_line(voters: &[&CellMember]) -> Option<String> {
    let preferred: BTreeSet<_> = voters
        .iter()
        .filter_map(|voter| voter.lead_in.as_ref())
        .collect();
    let wanted = *preferred.first()?;
    if voters
        .iter()
        .any(|voter| voter.lead_in.as_ref() != Some(wanted))
    {
        let describe = |voter: &&CellMember| {
            let region = voter.lead_in.as_ref().map_or("none", Region::as_str);
            format!("{region} at node {}", short(voter.node))
        };
        let preferred: Vec<_> = voters.iter().map(describe).collect();
        return Some(format!(
            "warning: lead-in is {}: give all voters the same",
            preferred.join(", ")
        ));
    }
    Some(if regions(voters).contains(wanted) {
        format!("the leader should be in {wanted}")
    } else {
        format!("warning: lead-in is {wanted}, but no voter is there")
    })
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::cell::RoundTrip;
    use tidemark_protocol::{Incarnation, Term};

    use super::*;

    /// Returns the status of a cell with one voter per region, numbered from 1, as reported by the leader, voter 1.
    fn cell(regions: &[&str]) -> CellStatus {
        let voter = |(node, region): (u64, &&str)| CellMember {
            node: NodeId(node),
            incarnation: Incarnation(node.into()),
            url: String::new(),
            voter: true,
            matched: Some(7),
            behind: Some(0),
            silent_ms: Some(100),
            region: region.parse().ok(),
            lead_in: None,
            outside: Vec::new(),
        };
        CellStatus {
            term: Term(1),
            leader: Some(NodeId(1)),
            members: (1..).zip(regions).map(voter).collect(),
            changing: false,
            committed: None,
            applied: None,
            log_bytes: 0,
            round_trips: Vec::new(),
        }
    }

    #[test]
    fn a_loss_is_survived_if_a_majority_elsewhere_answers() {
        assert_eq!(
            remarks(&cell(&["ENAM", "ENAM", "WNAM"])),
            [
                "loss of ENAM: not survived, 1 of 3 voters are elsewhere",
                "loss of WNAM: survived"
            ]
        );
        let mut five = cell(&["ENAM", "ENAM", "WNAM", "WNAM", "WEUR"]);
        assert!(
            remarks(&five)
                .iter()
                .all(|line| line.ends_with(": survived"))
        );
        five.members[3].silent_ms = None;
        assert_eq!(
            remarks(&five),
            [
                "loss of ENAM: not survived now, only 2 of the 3 voters elsewhere can be reached",
                "loss of WEUR: survived",
                "loss of WNAM: survived",
            ]
        );
        assert!(remarks(&cell(&["ENAM", "", "WNAM"]))[0].contains("region of node 2 is not known"));
    }

    #[test]
    fn distance_disagreement_and_misplaced_databases_are_warned_of() {
        let mut cell = cell(&["ENAM", "WNAM", "WEUR"]);
        let trip = |(from, to, ms)| RoundTrip {
            from: NodeId(from),
            to: NodeId(to),
            ms,
        };
        cell.round_trips = [(1, 2, 82), (1, 3, 140), (3, 1, 24), (3, 2, 91)]
            .map(trip)
            .into();
        cell.members[0].lead_in = "ENAM".parse().ok();
        cell.members[2].outside = vec!["us".to_owned()];
        assert_eq!(
            remarks(&cell)[3..],
            [
                "warning: a round trip between voters 2 and 3 takes 91 ms; above 80 ms the cell may keep electing",
                "warning: lead-in is ENAM at node 1, none at node 2, none at node 3: give all voters the same",
                "warning: node 3 holds databases of jurisdiction 'us' outside it: replace it by a node within it",
            ]
        );
    }
}
