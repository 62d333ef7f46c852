//! Corruption must not be mistaken for a torn tail, or an old state would be taken for the newest.

use tidemark_archive::{Salvage, block, segment};
use tidemark_host::DiskPath;
use tidemark_protocol::{Epoch, Seq};

use crate::model::Model;

/// A history of one segment with three blocks. Returns the segment, and where each block ends.
fn three_blocks() -> (Model, DiskPath, Vec<usize>) {
    let mut model = Model::new(1);
    let mut paths = model.directory().list().unwrap().into_iter();
    let path = paths.find(|path| path.extension().is_some_and(|kind| kind == "log"));
    let path = path.unwrap();
    let grow = |count| {
        model.grow(count);
        std::fs::read(&path).unwrap().len()
    };
    let ends = [2, 3, 2].map(grow).to_vec();
    (model, path, ends)
}

fn newest(model: &Model) -> Option<(Epoch, Seq)> {
    let last = model.past.last().unwrap().position;
    Some((last.epoch, last.seq))
}

#[test]
fn flipped_bit_never_hides_the_newest_position() {
    let (model, path, ends) = three_blocks();
    let good = std::fs::read(&path).unwrap();
    let starts = [segment::HEADER_BYTES, ends[0], ends[1]];
    let headers = starts.map(|start| start..start + block::HEADER_BYTES);
    let headers = headers.into_iter().flatten();
    for at in headers.chain((0..good.len()).step_by(good.len() / 50)) {
        let mut bad = good.clone();
        bad[at] ^= 1 << (at % 8);
        std::fs::write(&path, bad).unwrap();
        let salvage = Salvage::open(model.directory()).unwrap();
        assert_eq!(salvage.newest, newest(&model), "byte {at}");
        assert_eq!(salvage.blocks.len(), 3, "byte {at}");
        let unread = salvage.blocks.iter().filter(|block| block.open().is_err());
        assert_eq!(salvage.damage.len() + unread.count(), 1, "byte {at}");
    }
}

#[test]
fn torn_end_is_no_damage_unless_it_was_verified() {
    let (model, path, ends) = three_blocks();
    let good = std::fs::read(&path).unwrap();
    let (last, body) = (ends[1], ends[1] + block::HEADER_BYTES);
    let zeroed = |range: std::ops::Range<usize>| {
        let mut bytes = good.clone();
        bytes[range].fill(0);
        bytes
    };
    let torn = [
        good[..last + 10].to_vec(),
        good[..good.len() - 1].to_vec(),
        zeroed(last..body),
        zeroed(body + 20..good.len()),
    ];
    for is_proved in [false, true] {
        for (case, bytes) in torn.iter().enumerate() {
            std::fs::write(&path, bytes).unwrap();
            let salvage = Salvage::open(model.directory()).unwrap();
            assert_eq!(salvage.blocks.len(), 2, "case {case}");
            assert!(salvage.newest < newest(&model), "case {case}");
            assert!(salvage.torn_end.is_some(), "case {case}");
            assert_eq!(salvage.damaged_end.is_some(), is_proved, "case {case}");
        }
        std::fs::write(&path, &good).unwrap();
        model.restore_test(0, 0).unwrap().mark_tested().unwrap();
    }
    std::fs::remove_file(&path).unwrap();
    let salvage = Salvage::open(model.directory()).unwrap();
    assert!(salvage.damaged_end.is_some());
}

#[test]
fn overwritten_block_is_damage() {
    let (model, path, ends) = three_blocks();
    let good = std::fs::read(&path).unwrap();
    for (block, is_last) in [(ends[0]..ends[1], false), (ends[1]..ends[2], true)] {
        let mut bad = good.clone();
        bad[block].fill(0x55);
        std::fs::write(&path, bad).unwrap();
        let salvage = Salvage::open(model.directory()).unwrap();
        assert_eq!(salvage.damaged_end.is_some(), is_last);
        assert_eq!(salvage.newest == newest(&model), !is_last);
    }
}
