//! Files that are missing, swapped, cut short or changed must be noticed, and must cost only the states that need them.

use std::io::Cursor;

use tidemark_archive::block::{self, Block, BlockHeader};
use tidemark_archive::{Appender, History, segment};
use tidemark_host::DiskPath;

use crate::model::Model;

fn files(model: &Model) -> Vec<DiskPath> {
    let mut files = model.directory().list().unwrap();
    files.sort();
    files
}

/// Counts the states that can be rebuilt. Panics if one comes out wrong.
fn sound(model: &Model) -> usize {
    match History::open(model.directory()) {
        Ok(history) => {
            let sound = model
                .past
                .iter()
                .filter(|past| model.check(&history, past).is_ok());
            sound.count()
        }
        Err(_) => 0,
    }
}

/// Counts the states that the files mention. One may have only an image.
fn known(model: &Model) -> usize {
    let history = History::open(model.directory());
    let points = history.and_then(|history| history.points());
    points.map_or(0, |points| points.len() + 1)
}

#[test]
fn damaged_files_cost_states_and_never_change_one() {
    for seed in 0..3 {
        let mut model = Model::new(seed);
        for _ in 0..8 {
            model.step();
        }
        model.write_image();
        let all = model.past.len();
        assert_eq!((sound(&model), known(&model)), (all, all));
        let files = files(&model);
        let mut random = fastrand::Rng::with_seed(seed);
        for (at, path) in files.iter().enumerate() {
            let good = std::fs::read(path).unwrap();
            std::fs::remove_file(path).unwrap();
            sound(&model);
            std::fs::write(path, &good[..random.usize(0..good.len())]).unwrap();
            sound(&model);
            let mut turned = good.clone();
            turned[random.usize(0..good.len())] ^= 1 << random.u8(0..8);
            std::fs::write(path, &turned).unwrap();
            // Only in a segment with nothing but a header may a flipped bit go unnoticed.
            let noticed =
                sound(&model) < all || known(&model) < all || model.restore_test(seed, 0).is_err();
            assert!(
                noticed || good.len() == segment::HEADER_BYTES,
                "a turned bit of {} went unnoticed",
                path.display()
            );
            let other = &files[(at + 1) % files.len()];
            let others = std::fs::read(other).unwrap();
            std::fs::write(path, &others).unwrap();
            std::fs::write(other, &good).unwrap();
            sound(&model);
            std::fs::write(path, &good).unwrap();
            std::fs::write(other, &others).unwrap();
        }
        assert_eq!(sound(&model), all, "all is as it was");
    }
}

/// Whatever happens to a file, the next restore test finds it, or no state is lost.
#[test]
fn restore_test_finds_in_one_round_what_costs_a_state() {
    for seed in 0..2 {
        let mut model = Model::new(seed);
        for stretch in 0..3 {
            if stretch > 0 {
                model.miss();
                model.begin_anew();
            }
            for _ in 0..4 {
                model.step();
            }
        }
        let all = sound(&model);
        assert_eq!(all, model.past.len());
        model.restore_test(seed, 0).unwrap().mark_tested().unwrap();
        let mut random = fastrand::Rng::with_seed(seed);
        let files = files(&model);
        let mut found = 0;
        let mut look = |what: &str, path: &DiskPath| match model.restore_test(seed, 0) {
            Ok(_) => assert_eq!(
                sound(&model),
                all,
                "seed {seed}, {what}: {}",
                path.display()
            ),
            Err(_) => found += 1,
        };
        for (at, path) in files.iter().enumerate() {
            let good = std::fs::read(path).unwrap();
            std::fs::remove_file(path).unwrap();
            look("removed", path);
            std::fs::write(path, &good[..random.usize(0..good.len())]).unwrap();
            look("cut", path);
            let mut turned = good.clone();
            turned[random.usize(0..good.len())] ^= 1 << random.u8(0..8);
            std::fs::write(path, &turned).unwrap();
            look("turned", path);
            let other = &files[(at + 1) % files.len()];
            let others = std::fs::read(other).unwrap();
            std::fs::write(path, &others).unwrap();
            std::fs::write(other, &good).unwrap();
            look("swapped", path);
            std::fs::write(path, &good).unwrap();
            std::fs::write(other, &others).unwrap();
        }
        assert!(found > files.len(), "{found} of {} files", files.len());
        model.restore_test(seed, 0).unwrap();
    }
}

/// A power loss may drop any unsynced tail. The history continues from what is left, and the log replays the rest.
#[test]
fn a_torn_end_is_continued() {
    for seed in 0..12 {
        let mut model = Model::new(seed);
        for _ in 0..8 {
            model.step();
        }
        let end = Appender::open(model.directory(), &model.past[0].position)
            .unwrap()
            .unwrap();
        let good = std::fs::read(end.path()).unwrap();
        let cut = fastrand::Rng::with_seed(seed).usize(0..good.len());
        std::fs::write(end.path(), &good[..cut]).unwrap();
        let Some(left) = Appender::open(model.directory(), &model.past[0].position).unwrap() else {
            assert!(cut < 60, "only a file without its header holds nothing");
            continue;
        };
        model.continue_from(left);
        for _ in 0..8 {
            model.step();
        }
        assert_eq!(sound(&model), model.past.len(), "seed {seed}, cut at {cut}");
    }
}

/// A loss of power may also leave a block's header, and zeros in its body.
#[test]
fn an_end_with_a_lost_sector_is_continued() {
    for seed in 0..12 {
        let mut model = Model::new(seed);
        for _ in 0..8 {
            model.step();
        }
        let (mut path, mut bytes) = (model.directory().clone(), Vec::new());
        while bytes.len() <= segment::HEADER_BYTES {
            model.step();
            let end = Appender::open(model.directory(), &model.past[0].position);
            path = end.unwrap().unwrap().path().to_owned();
            bytes = std::fs::read(&path).unwrap();
        }
        let length = bytes.len();
        bytes[length - 16..].fill(0);
        std::fs::write(&path, bytes).unwrap();
        let left = Appender::open(model.directory(), &model.past[0].position);
        model.continue_from(left.unwrap().unwrap());
        for _ in 0..8 {
            model.step();
        }
        assert_eq!(sound(&model), model.past.len(), "seed {seed}");
        model.restore_test(seed, 0).unwrap();
    }
}

/// Arbitrary bytes under a header with valid checksums are decoded or rejected, with bounded resources.
#[test]
fn any_packed_bytes_are_read_or_refused() {
    let mut model = Model::new(5);
    for _ in 0..4 {
        model.step();
    }
    let mut good = Cursor::new(Vec::new());
    let length = block::write(model.log(), 0, &mut good).unwrap();
    let good = good.into_inner();
    assert_eq!(good.len() as u64, length);
    let (header, packed) = good.split_first_chunk().unwrap();
    let header = BlockHeader::decode(header).unwrap();
    let content = zstd::stream::decode_all(packed).unwrap();
    let mut random = fastrand::Rng::with_seed(5);
    let mut refused = 0;
    for round in 0..2000 {
        let mut content = content.clone();
        if round % 4 == 0 {
            content.truncate(random.usize(0..content.len()));
        }
        for _ in 0..random.usize(1..4) {
            // Corrupt only the start: the rest is pages, in which any bytes are valid.
            let end = content.len().min(1200);
            if end > 0 {
                content[random.usize(0..end)] = random.u8(..);
            }
        }
        let packed = zstd::stream::encode_all(&content[..], 1).unwrap();
        let sealed = BlockHeader {
            packed: u32::try_from(packed.len()).unwrap(),
            packed_crc: crc32fast::hash(&packed),
            ..header
        };
        let Ok(mut block) = Block::open(&sealed, Cursor::new(packed)) else {
            refused += 1;
            continue;
        };
        let points = block.points().len();
        while let Ok(Some((page, index, _))) = block.next_page() {
            assert!(page.0 > 0 && index < points);
        }
    }
    assert!(refused > 500, "{refused} of 2000");
}
