//! Any bytes give changes or an error.

use std::sync::Arc;

use tidemark_protocol::{PAGE_SIZE, PageNo};

use super::database::{Database, Lines, differing, layout, seeds};
use crate::{Decoder, Error, Options, Pages};

const SAMPLE: &str = "CREATE TABLE a(k TEXT PRIMARY KEY, v); CREATE TABLE b(k PRIMARY KEY, v) WITHOUT ROWID;
    WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 12) INSERT INTO a SELECT i, zeroblob(i * i * 70) FROM s;
    INSERT INTO b SELECT * FROM a";

#[test]
fn a_tree_that_contains_itself_is_refused() {
    let mut file = Database::new(SAMPLE).file.to_vec();
    // Point the last child pointer of the first table's root at the root itself.
    file[PAGE_SIZE + 11] = 2;
    let error = Decoder::open(&file, Arc::new(layout), Options::default()).unwrap_err();
    assert!(
        matches!(
            error,
            Error::Corrupt {
                page: PageNo(2),
                ..
            }
        ),
        "{error}"
    );
}

#[test]
fn damaged_pages_are_decoded_or_refused() {
    let sound = Database::new(SAMPLE).file;
    let start = Decoder::open(&*sound, Arc::new(layout), Options::default()).unwrap();
    for seed in seeds() {
        let (mut random, mut refused) = (fastrand::Rng::with_seed(seed), 0);
        for _ in 0..1000 {
            let mut file = sound.to_vec();
            for _ in 0..random.u8(1..6) {
                let page = &mut file[random.usize(..sound.page_count() as usize) * PAGE_SIZE..]
                    [..PAGE_SIZE];
                let first_cell = usize::from(u16::from_be_bytes([page[5], page[6]]));
                let near = [0, first_cell, random.usize(..PAGE_SIZE)][random.usize(..3)];
                page[(near + random.usize(..16)) % PAGE_SIZE] = random.u8(..) >> random.u8(..6);
            }
            let (mut decoder, lines, written) = (
                start.clone(),
                &mut Lines::default(),
                differing(&sound, &file),
            );
            let there = decoder.advance(&*sound, &file, written.clone(), lines);
            let back = there.and_then(|()| decoder.advance(&file, &*sound, written, lines));
            assert!(
                !matches!(back, Err(Error::Read { .. })),
                "seed {seed}: {back:?}"
            );
            refused += u32::from(back.is_err());
        }
        assert!(
            (100..900).contains(&refused),
            "seed {seed}: {refused} refused"
        );
    }
}
