//! Helpers for the tests of this crate and of its users.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use tidemark_protocol::{
    Epoch, LocalId, PAGE_SIZE, PageNo, Position, Seq, StateChecksum, Term, Transaction,
    TransactionBuilder, TransactionHeader,
};

use crate::Consensus;
use crate::rpc::message::{Candidacy, Request, Response};
use crate::types::{CellVote, CommittedLeaderId, LogId};

/// Deadline of every wait in these tests.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);

/// A transaction from `seq` to the next, of `pages` pages.
pub fn transaction(seq: u64, pages: u32) -> Transaction {
    let mut builder = TransactionBuilder::new();
    for page in 1..=pages {
        let byte = u8::try_from((seq + u64::from(page)) % 251).unwrap();
        builder.push(PageNo(page), &[byte; PAGE_SIZE]);
    }
    let position = |seq| Position {
        epoch: Epoch::FIRST,
        seq: Seq(seq),
        checksum: StateChecksum(seq),
    };
    let header = TransactionHeader {
        database: LocalId::CATALOGUE,
        base: position(seq),
        next: position(seq + 1),
        request: None,
        proposed_at_ms: 0,
        pages_after: pages,
    };
    builder.finish(header, b"").unwrap()
}

/// Makes consensus reject proposals of earlier terms, as if it had seen the term `newer`.
pub fn close_fence(consensus: &Consensus, newer: Term) {
    consensus.fence().observe(newer);
}

/// Makes the only voter of a cell vote for another candidate in `term`, which follows its own. It then leads again in a later term.
pub async fn depose(consensus: &Consensus, term: Term) {
    let log_id = |index| LogId::new(CommittedLeaderId::new(term.0), index);
    let request = Request::Vote(Candidacy {
        vote: CellVote::new(term.0, 77),
        last_log_id: Some(log_id(u64::MAX / 2)),
        is_transfer: true,
    });
    let answer = consensus
        .handle_message(&request.encode().unwrap())
        .await
        .unwrap();
    let answer = Response::decode(&answer).unwrap();
    let Response::Vote(vote) = answer else {
        panic!("{answer:?}");
    };
    assert!(vote.vote_granted, "{vote:?}");
}

/// Polls `condition` until it returns a value.
pub async fn wait_until<T>(mut condition: impl FnMut() -> Option<T>) -> T {
    let wait = async {
        loop {
            if let Some(met) = condition() {
                return met;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(DEADLINE, wait)
        .await
        .expect("the condition is met in time")
}
