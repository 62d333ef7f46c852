//! Finds an index of the Raft log that covers all that the cell had committed before the search began. It dates the history.
//!
//! The leader passes the barrier of a linearizable read. A follower asks the other voters to describe themselves, which every release
//! does. If a majority is still in the leader's term, no later leader had committed anything, so the end of that leader's log is such
//! an index.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_consensus::MemberStatus;
use tidemark_net::PeerClient;
use tidemark_protocol::cell::{CELL_PATH, CellIntroduction, CellMember};
use tidemark_protocol::{NodeId, Term};
use tokio::time::{sleep, timeout};

use super::{CATCH_UP_POLL_INTERVAL, PastStates};

/// The time for a majority to answer, also on new connections with TLS.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a follower waits until it has applied the index. If it takes longer, the date advances a round later.
const APPLY_WAIT: Duration = Duration::from_millis(500);
/// The size limit of an answer, which lists a few members.
const ANSWER_BYTES_MAX: usize = 256 << 10;

/// Returns the index, or `None` if no majority confirms one in time.
pub(super) async fn confirmed(voter: &PastStates) -> Option<u64> {
    // Do not hold up an upload or a stop during an outage.
    if voter.tracker.contact.election_wait().is_zero() {
        return None;
    }
    let applied = || voter.consensus.metrics().applied.map(|index| index.0);
    if voter.consensus.leadership().borrow().leading {
        voter.consensus.confirm(ANSWER_TIMEOUT).await.ok()?;
        return applied();
    }
    let index = ask_voters(voter).await?;
    let apply = async {
        while applied() < Some(index) {
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    };
    // Ignore a timeout: the archive compares the indexes itself.
    let _ = timeout(APPLY_WAIT, apply).await;
    Some(index)
}

/// A deliberate bug that a test can turn on: a follower trusts the leader's last message, and dates it by its arrival. Returns the
/// message's age in milliseconds and its index.
pub(super) fn sabotaged(voter: &PastStates) -> Option<(u64, u64)> {
    fn is_on() -> bool {
        fail::fail_point!("sabotage::backup_read_index", |_| true);
        false
    }

    if !is_on() || voter.consensus.leadership().borrow().leading {
        return None;
    }
    let age = voter.tracker.contact.time_since_contact();
    let committed = voter.consensus.metrics().cell_committed?;
    Some((age.as_millis().try_into().ok()?, committed.0))
}

async fn ask_voters(voter: &PastStates) -> Option<u64> {
    let mut others = voter.consensus.members().members;
    others.retain(|it| it.voter && it.node != voter.config.node);
    let mut answers = FuturesUnordered::from_iter(others.into_iter().map(|it| ask(voter, it)));
    let mut terms = vec![(voter.config.node, voter.consensus.metrics().term)];
    let mut leaders = Vec::new();
    while let Some(answer) = answers.next().await {
        let Some(answer) = answer else { continue };
        terms.push((answer.node, answer.term));
        if answer.leading {
            leaders.push(answer);
        }
        let end = |it: &CellIntroduction| end_of_log(it.term, &it.members, &terms);
        if let Some(index) = leaders.iter().find_map(end) {
            return Some(index);
        }
    }
    None
}

async fn ask(voter: &PastStates, member: MemberStatus) -> Option<CellIntroduction> {
    let (config, environment) = (&voter.config, &voter.databases.context.environment);
    let url = config.via.get(&member.node).unwrap_or(&member.address);
    let client = PeerClient::new(&config.cluster_secret, &environment.connector, 0);
    let request = client.get(url, CELL_PATH);
    let answer: CellIntroduction = request.call(ANSWER_TIMEOUT, ANSWER_BYTES_MAX).await.ok()?;
    ((answer.node, answer.incarnation) == (member.node, member.incarnation)).then_some(answer)
}

/// Returns the last index of the leader of `term`, which has reported `members`, if `terms` has a majority of its voters in that term.
fn end_of_log(term: Term, members: &[CellMember], terms: &[(NodeId, Term)]) -> Option<u64> {
    let voters = members.iter().filter(|it| it.voter);
    let agreeing = voters.clone().filter(|it| terms.contains(&(it.node, term)));
    let ends = members
        .iter()
        .filter_map(|it| it.matched?.checked_add(it.behind?));
    ends.max().filter(|_| agreeing.count() > voters.count() / 2)
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::Incarnation;

    use super::*;

    #[test]
    fn leader_counts_only_while_a_majority_is_in_its_term() {
        let members = Vec::from_iter((1..=6).map(|node| CellMember {
            node: NodeId(node),
            incarnation: Incarnation(1),
            url: String::new(),
            voter: node <= 5,
            matched: Some(40 - node),
            behind: Some(node),
            silent_ms: None,
            region: None,
            lead_in: None,
            outside: Vec::new(),
        }));
        for (terms, expected) in [
            ([(1, 7), (2, 7), (3, 7)], Some(40)),
            // The others may have elected another leader.
            ([(1, 7), (2, 7), (3, 8)], None),
            // A learner does not count.
            ([(1, 7), (2, 7), (6, 7)], None),
        ] {
            let terms = terms.map(|(node, term)| (NodeId(node), Term(term)));
            assert_eq!(end_of_log(Term(7), &members, &terms), expected);
        }
    }
}
