//! The transactions between two states come back one by one, as they were written.

use std::collections::BTreeMap;

use tidemark_archive::{ArchiveError, History};
use tidemark_protocol::{Position, StateChecksum, Transaction};

use crate::model::Model;

/// Reads from the base of the first transaction to the end of the last, and compares.
fn check(history: &History, expected: &[Transaction], bytes_max: u64) {
    let until = expected.last().unwrap().header().next;
    let mut expected = expected.iter().peekable();
    while let Some(next) = expected.peek() {
        let mut blocks = history.blocks_after(next.header().base, bytes_max).unwrap();
        assert!(!blocks.is_done(until));
        while !blocks.is_done(until) {
            let mut pages = BTreeMap::new();
            let points = blocks.read_block(until, |by, page, content| {
                pages.insert((by, page), *content);
                Ok(())
            });
            for (by, point) in points.unwrap().iter().enumerate() {
                let transaction = expected.next().expect("no transaction beyond the end");
                let header = transaction.header();
                assert_eq!(
                    (point.position, point.request),
                    (header.next, header.request)
                );
                for (page, content) in transaction.pages() {
                    assert!(pages.remove(&(by, page)) == Some(*content), "page {page}");
                }
            }
            assert!(pages.is_empty());
        }
    }
}

#[test]
fn transactions_are_read_from_any_state_to_any_other() {
    let mut model = Model::new(3);
    for _ in 0..8 {
        model.step();
    }
    let (history, log) = (History::open(model.directory()).unwrap(), model.log());
    for first in 0..log.len() {
        for last in (first..log.len()).step_by(5) {
            check(
                &history,
                &log[first..=last],
                [0, 20_000, u64::MAX][last % 3],
            );
        }
    }
}

#[test]
fn a_gap_and_a_state_of_another_line_are_refused() {
    let mut model = Model::new(4);
    model.step();
    let (first, last) = (model.past[0].position, model.past.last().unwrap().position);
    model.miss();
    model.begin_anew();
    let again = model.past.last().unwrap().position;
    model.step();
    let history = History::open(model.directory()).unwrap();
    let Err(ArchiveError::Gap { before, after, .. }) = history.blocks_after(last, u64::MAX) else {
        panic!("the gap was not noticed");
    };
    assert_eq!((before, after), (Some(last), Some(again)));

    let other = |at| Position {
        checksum: StateChecksum(1),
        ..at
    };
    let checked = history.blocks_after(other(first), 0).unwrap().check();
    assert!(matches!(checked, Err(ArchiveError::Unknown { .. })));
    let mut blocks = history.blocks_after(first, 0).unwrap();
    let read = blocks.read_block(other(model.past[1].position), |_, _, _| Ok(()));
    assert!(matches!(read, Err(ArchiveError::Damaged { .. })));
}
