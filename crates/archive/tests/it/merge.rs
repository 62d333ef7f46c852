//! Merging fills a history's gaps from other histories, whose block boundaries differ.

use std::ops::Range;
use std::sync::Arc;

use tidemark_archive::{
    Appender, ArchiveError, History, Merge, MissingTail, RestoreTest, Start, TimeLookup,
};
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::{Epoch, Position};

use crate::model::{Model, PAGES};

fn model(seed: u64) -> Model {
    let mut model = Model::new(seed);
    for _ in 0..20 {
        model.step();
    }
    model
}

/// Writes these transactions of the model to a folder, three to a block.
fn keep(model: &Model, directory: &DiskPath, transactions: Range<usize>) {
    let start = Start {
        database: model.log()[0].header().database,
        base: model.past[transactions.start].position,
        clock_ms: model.past[transactions.start].clock_ms,
    };
    let mut end = Appender::begin(directory, start).unwrap();
    for block in model.log()[transactions].chunks(3) {
        end.append(block).unwrap();
    }
}

/// Merges `sources` into the history in `directory`, and verifies it. Returns an error for each loss.
fn add(directory: &DiskPath, sources: &[&DiskPath]) -> Vec<ArchiveError> {
    let staging = TempDir::new().unwrap();
    let own = History::open(directory).unwrap();
    let mut merge = Merge::begin(own, staging.path(), PAGES).unwrap();
    for source in sources {
        let source = History::open(source).unwrap();
        for missing in merge.history().missing_ranges(0, MissingTail::All) {
            merge.add_segments(&source, missing).unwrap();
        }
        merge.add_images(&source).unwrap();
    }
    let history = Arc::new(merge.history().clone());
    for target in merge.targets() {
        let mut proof = RestoreTest::begin(Arc::clone(&history), target, PAGES).unwrap();
        while proof.advance().unwrap() {}
    }
    merge.sync().unwrap();
    merge.install().unwrap();
    merge.take_losses()
}

/// The history has every state of the model, with its time.
fn check_whole(model: &Model, directory: &DiskPath) {
    let history = History::open(directory).unwrap();
    assert_eq!(history.stretches().len(), 1);
    let original = History::open(model.directory()).unwrap();
    assert_eq!(history.points().unwrap(), original.points().unwrap());
    for past in &model.past {
        model.check(&history, past).unwrap();
    }
}

#[test]
fn missing_ranges_are_filled_wherever_they_end() {
    for seed in 0..6 {
        let model = model(seed);
        let home = TempDir::new().unwrap();
        let shift = usize::try_from(seed).unwrap();
        keep(&model, home.path(), 2 + shift..9);
        // An empty segment, as an idle database leaves.
        keep(&model, home.path(), 11..11);
        keep(&model, home.path(), 13 + shift..19);
        assert!(add(home.path(), &[model.directory()]).is_empty());
        check_whole(&model, home.path());
    }
}

#[test]
fn damaged_block_is_taken_from_another_source_or_named() {
    let model = model(1);
    let home = TempDir::new().unwrap();
    let [damaged, alone, both] = ["damaged", "alone", "both"].map(|name| home.path().join(name));
    keep(&model, &damaged, 0..model.log().len());
    let file = damaged.list().unwrap().remove(0);
    let mut bytes = std::fs::read(&file).unwrap();
    // Among the packed bytes of the first block.
    bytes[150] ^= 1;
    std::fs::write(&file, bytes).unwrap();

    let lost = add(&alone, &[&damaged]);
    assert!(matches!(&lost[..], [ArchiveError::Damaged { path, .. }] if *path == file));
    assert!(add(&both, &[&damaged, model.directory()]).is_empty());
    check_whole(&model, &both);
}

#[test]
fn another_line_is_not_joined() {
    let (model, other) = (model(1), model(2));
    let home = TempDir::new().unwrap();
    keep(&model, home.path(), 0..5);
    let lost = add(home.path(), &[other.directory()]);
    assert!(lost[0].to_string().contains("another line"), "{lost:?}");
    let stretches = History::open(home.path()).unwrap().stretches();
    let ends: Vec<_> = stretches.iter().map(|stretch| stretch.last).collect();
    assert_eq!(ends, [model.past[5].position]);
}

/// A time before a restore must not be rejected needlessly, or resolve to an older state than the database had.
#[test]
fn time_before_a_restore_is_a_gap_only_if_the_history_lacks_the_restored_state() {
    let model = model(3);
    let last = &model.past[9];
    // The recovered cell begins with the last state of the history, an older one, or a later one.
    for restored in [9, 5, 12] {
        let home = TempDir::new().unwrap();
        keep(&model, home.path(), 0..9);
        let base = Position {
            epoch: Epoch(7),
            ..model.past[restored].position
        };
        let start = Start {
            database: model.log()[0].header().database,
            base,
            clock_ms: last.clock_ms + 100,
        };
        Appender::begin(home.path(), start).unwrap();
        let history = History::open(home.path()).unwrap();
        let between = history.at_time(last.clock_ms + 50).unwrap();
        assert_eq!(between == TimeLookup::At(last.position), restored <= 9);
    }
}
