//! An archived state is either rebuilt exactly or fails with an error.
#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

mod block_reader;
mod damage;
mod golden;
mod merge;
mod model;
mod page_lookup;
mod retention;
mod salvage;

use tidemark_archive::{ArchiveError, History, State, TimeLookup};
use tidemark_protocol::{Position, StateChecksum};

use crate::model::{Model, PAGES};

/// Every state can be rebuilt, however the history was written, rotated, interrupted and continued.
#[test]
fn every_state_comes_back_with_its_pages() {
    for seed in 0..8 {
        let mut model = Model::new(seed);
        for _ in 0..30 {
            model.step();
        }
        let history = History::open(model.directory()).unwrap();
        assert_eq!(history.stretches().len(), 1, "seed {seed}");
        for past in &model.past {
            model.check(&history, past).unwrap_or_else(|error| {
                panic!("seed {seed}, {}: {error}", past.position);
            });
        }
    }
}

#[test]
fn the_same_moment_names_the_same_state() {
    let mut model = Model::new(1);
    for _ in 0..20 {
        model.step();
    }
    let history = History::open(model.directory()).unwrap();
    let first = model.past.first().unwrap();
    assert_eq!(
        history.at_time(first.clock_ms - 1).unwrap(),
        TimeLookup::Before
    );
    for moment in first.clock_ms..=model.past.last().unwrap().clock_ms + 1 {
        let expected = model.past.iter().rev().find(|past| past.clock_ms <= moment);
        let expected = expected.unwrap().position;
        match history.at_time(moment).unwrap() {
            TimeLookup::At(position) | TimeLookup::Last(position) => assert_eq!(position, expected),
            other @ (TimeLookup::Before | TimeLookup::Gap { .. }) => {
                panic!("at {moment}: {other:?}")
            }
        }
    }
}

/// A state inside a gap fails with an error that names the gap's ends. States on either side can be rebuilt.
#[test]
fn a_gap_is_refused_and_names_its_ends() {
    let mut model = Model::new(2);
    for _ in 0..10 {
        model.step();
    }
    let before = model.past.last().unwrap().clone();
    let missed = model.miss();
    model.begin_anew();
    let after = model.past.last().unwrap().clone();
    for _ in 0..10 {
        model.step();
    }
    let history = History::open(model.directory()).unwrap();
    model.check(&history, &before).unwrap();
    model.check(&history, &after).unwrap();
    let scratch = model.scratch();
    std::fs::remove_file(&scratch).unwrap();
    match State::build(&history, missed.position, &scratch, PAGES) {
        Err(ArchiveError::Gap {
            before: Some(last),
            after: Some(first),
            ..
        }) => assert_eq!((last, first), (before.position, after.position)),
        other => panic!("{other:?}"),
    }
    assert!(!scratch.exists());
    let found = history.at_time(before.clock_ms + 50).unwrap();
    let gap = TimeLookup::Gap {
        before: before.position,
        after: after.position,
    };
    assert_eq!(found, gap);
}

/// The pages written between two states are those of the transactions between them. Across a gap there is no answer.
#[test]
fn pages_written_between_two_states_are_those_of_the_transactions() {
    let mut model = Model::new(3);
    for _ in 0..12 {
        model.step();
    }
    let history = History::open(model.directory()).unwrap();
    let log = model.log();
    for first in (0..log.len()).step_by(3) {
        for end in first..log.len() {
            let (from, to) = (log[first].header().base, log[end].header().next);
            let pages = log[first..=end].iter().flat_map(|one| one.pages());
            let expected = pages.map(|(page, _)| page).collect();
            assert_eq!(
                history.written(from, to, u64::MAX).unwrap(),
                Some(expected),
                "{from} to {to}"
            );
        }
    }
    let (first, last) = (log[0].header().base, log[log.len() - 1].header().next);
    assert_eq!(history.written(first, last, 99).unwrap(), None, "too much");
    let never = Position {
        checksum: StateChecksum(1),
        ..log[3].header().next
    };
    assert_eq!(history.written(never, last, u64::MAX).unwrap(), None);

    model.miss();
    model.begin_anew();
    model.step();
    let history = History::open(model.directory()).unwrap();
    let newest = model.past.last().unwrap().position;
    assert_eq!(history.written(first, newest, u64::MAX).unwrap(), None);
}
