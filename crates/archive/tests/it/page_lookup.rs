//! A few pages of a past state are those that the whole state has.

use std::collections::BTreeSet;

use tidemark_archive::{ArchiveError, History};
use tidemark_protocol::{PageNo, Position, StateChecksum};

use crate::model::{Model, PAGES};

#[test]
fn single_pages_are_those_of_the_state() {
    for seed in 0..4 {
        let mut model = Model::new(seed);
        let mut random = fastrand::Rng::with_seed(seed);
        // An image of several frames, of which some are skipped.
        model.grow(200);
        model.write_image();
        for _ in 0..15 {
            model.step();
        }
        let history = History::open(model.directory()).unwrap();
        for past in &model.past {
            let at = past.position;
            let count = history.page_count(at).unwrap();
            assert_eq!(count as usize, past.pages.len(), "seed {seed}, {at}");
            for draws in [1, 3, count] {
                let wanted = (0..draws).map(|_| PageNo(random.u32(1..=count)));
                let wanted: BTreeSet<_> = wanted.collect();
                let found = history.read_pages(at, wanted.clone(), PAGES).unwrap();
                assert!(found.keys().eq(&wanted), "seed {seed}, {at}");
                for (page, content) in found {
                    let expected = &past.pages[page.0 as usize - 1];
                    assert!(*content == *expected, "seed {seed}, page {page} of {at}");
                }
            }
            let other = Position {
                checksum: StateChecksum(1),
                ..at
            };
            let refused = history.page_count(other);
            let is_unknown = matches!(refused, Err(ArchiveError::Unknown { .. }));
            assert!(is_unknown, "seed {seed}, {other}: {refused:?}");
        }
    }
}
