//! Looking up single pages of a past state gives the same bytes as rebuilding the whole state.

use std::collections::BTreeSet;

use tidemark_archive::block::BlockHeader;
use tidemark_archive::{ArchiveError, History, segment};
use tidemark_protocol::{PageNo, Position, StateChecksum};

use crate::model::{Model, PAGES, Past};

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

/// How many bytes this thread has read.
#[cfg(target_os = "linux")]
fn bytes_read() -> u64 {
    let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    counts.split_whitespace().nth(1).unwrap().parse().unwrap()
}

fn check_pages(model: &Model, past: &Past, wanted: impl IntoIterator<Item = u32>) {
    let history = History::open(model.directory()).unwrap();
    let wanted: BTreeSet<_> = wanted.into_iter().map(PageNo).collect();
    let found = history.read_pages(past.position, wanted.clone(), PAGES);
    let found = found.unwrap();
    assert!(found.keys().eq(&wanted));
    for (page, content) in found {
        assert!(*content == past.pages[page.0 as usize - 1], "page {page}");
    }
}

/// Restoring one row must not read the whole database.
#[cfg(target_os = "linux")]
#[test]
fn one_page_costs_one_frame_of_a_huge_block_of_many_blocks_or_of_an_image() {
    for (blocks, has_image) in [(1, false), (12, false), (1, true)] {
        let mut model = Model::new(1);
        for block in 1..=blocks {
            model.grow(block * 3072 / blocks);
        }
        if has_image {
            model.write_image();
        }
        for page in [1, 256, 257, 1024, 1025, 2049, 3072] {
            let before = bytes_read();
            check_pages(&model, model.past.last().unwrap(), [page]);
            // A packed page has about 1 KB.
            let read = bytes_read() - before;
            assert!(
                read < 400_000,
                "{read} bytes for page {page}, {blocks} blocks"
            );
        }
    }
}

#[test]
fn versions_of_pages_are_found_in_a_block_of_several_frames() {
    let mut model = Model::new(2);
    for count in [300, 700, 90, 600, 600, 800] {
        model.grow(count);
    }
    model.rewrite_as_one_block();
    let history = History::open(model.directory()).unwrap();
    for past in &model.past {
        model.check(&history, past).unwrap();
        let count = u32::try_from(past.pages.len()).unwrap();
        for step in [1, 37, 299] {
            check_pages(&model, past, (1..=count).rev().step_by(step));
        }
    }
}

/// Histories written by earlier versions have no indexes, and must stay readable.
#[test]
fn pages_are_found_in_blocks_and_images_without_a_valid_index() {
    let mut model = Model::new(3);
    model.grow(1100);
    model.write_image();
    model.grow(1500);
    let path = model.rewrite_as_one_block();
    let bytes = std::fs::read(&path).unwrap();
    let (start, block) = bytes.split_at(segment::HEADER_BYTES);
    let (header, packed) = block.split_first_chunk().unwrap();
    let packed = zstd::encode_all(&zstd::decode_all(packed).unwrap()[..], 1).unwrap();
    let header = BlockHeader {
        packed: packed.len().try_into().unwrap(),
        packed_crc: crc32fast::hash(&packed),
        ..BlockHeader::decode(header).unwrap()
    };
    std::fs::write(&path, [start, &header.encode(), &packed].concat()).unwrap();
    check_pages(&model, &model.past[2], [2, 700, 1500]);
    let history = History::open(model.directory()).unwrap();
    let written = history.written_after(model.past[0].position, PageNo(1400), 1400);
    assert!(written.unwrap().unwrap().len() >= 1399);

    // Only the image is left.
    std::fs::remove_file(path).unwrap();
    let path = model.directory().join(&history.files().unwrap()[1].0);
    let good = std::fs::read(&path).unwrap();
    let index = good.len() - 17;
    assert_eq!(&good[index..][..5], b"TMHX\x01");
    for place in index..good.len() {
        let mut flipped = good.clone();
        flipped[place] ^= 1;
        for bytes in [&flipped[..], &good[..place]] {
            std::fs::write(&path, bytes).unwrap();
            check_pages(&model, &model.past[1], [1030]);
        }
    }
}
