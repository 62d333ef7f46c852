//! Retention removes what only expired states need, and nothing else.

use std::collections::BTreeMap;

use tidemark_archive::History;
use tidemark_host::DiskPath;

use crate::model::{Model, PAGES};

#[test]
fn what_is_in_the_window_comes_back_after_each_removal() {
    for seed in 0..8 {
        let mut model = Model::new(seed);
        let mut removed = 0;
        for _ in 0..12 {
            for _ in 0..8 {
                model.step();
            }
            let horizon = model.past[model.past.len() / 2].clock_ms;
            model
                .restore_test(seed, horizon)
                .unwrap()
                .mark_tested()
                .unwrap();
            let history = History::open(model.directory()).unwrap();
            let due = History::is_due(model.directory(), horizon).unwrap();
            let begins = history
                .prune_before(horizon, &model.scratch(), PAGES)
                .unwrap();
            assert!(due || begins.is_none(), "nothing was due");
            removed += usize::from(begins.is_some());
            model
                .restore_test(seed, horizon)
                .expect("what is gone was let go");
            let history = History::open(model.directory()).unwrap();
            // The last state before the retention window is still current when the window begins, so it must remain.
            let first = model.past.iter().rposition(|past| past.clock_ms <= horizon);
            for past in &model.past[first.unwrap()..] {
                let checked = model.check(&history, past);
                checked.unwrap_or_else(|error| panic!("seed {seed}, {}: {error}", past.position));
            }
        }
        assert!(removed > 0, "seed {seed}: nothing was ever removed");
        let history = History::open(model.directory()).unwrap();
        let first = &model.past[0].clone();
        assert!(
            model.check(&history, first).is_err(),
            "the first state is gone"
        );
    }
}

/// A branch's initial state must neither expire, nor keep all older states from expiring.
#[test]
fn pinned_state_stays_and_older_ones_go() {
    let mut model = Model::new(5);
    for _ in 0..24 {
        model.step();
    }
    let open = || History::open(model.directory()).unwrap();
    for spared in model.past.iter().step_by(7) {
        let history = open();
        let horizon = history.horizon_keeping(spared.position, u64::MAX);
        history
            .prune_before(horizon, &model.scratch(), PAGES)
            .unwrap();
        let checked = model.check(&open(), spared);
        checked.unwrap_or_else(|error| panic!("{}: {error}", spared.position));
    }
    assert!(model.check(&open(), &model.past[0]).is_err());
}

fn files_in(directory: &DiskPath) -> BTreeMap<DiskPath, Vec<u8>> {
    let paths = directory.list().unwrap().into_iter();
    paths
        .map(|path| (path.clone(), std::fs::read(path).unwrap()))
        .collect()
}

/// A crash during removal must not lose a retained state, raise a false alarm, or leak files.
#[test]
fn removal_that_is_killed_at_any_step_loses_nothing_and_is_completed() {
    let mut model = Model::new(5);
    for _ in 0..24 {
        model.step();
    }
    let newest = model.past.last().unwrap().clock_ms;
    let horizon = model.past[model.past.len() * 3 / 4].clock_ms;
    let first = model.past.iter().rposition(|past| past.clock_ms <= horizon);
    let window = &model.past[first.unwrap()..];
    let directory = model.directory();
    let forget = |horizon| {
        if History::is_due(directory, horizon).unwrap() {
            let history = History::open(directory).unwrap();
            history
                .prune_before(horizon, &model.scratch(), PAGES)
                .unwrap();
        }
    };
    model
        .restore_test(0, horizon)
        .unwrap()
        .mark_tested()
        .unwrap();
    let before = files_in(directory);
    forget(horizon);
    let after = files_in(directory);
    forget(newest);
    let at_last = files_in(directory);
    let (image, bytes) = after
        .iter()
        .find(|(path, _)| !before.contains_key(*path))
        .unwrap();
    let mut old: Vec<_> = before
        .keys()
        .filter(|path| !after.contains_key(*path))
        .collect();
    // Images are removed first.
    old.sort_by_key(|path| path.extension());
    assert!(old.len() >= 3 && after.len() > at_last.len(), "{old:?}");

    // The files that a crash leaves: while the image is written, once it is in place, and before each removal.
    let with = |path: DiskPath, bytes: &[u8]| {
        let mut files = before.clone();
        files.insert(path, bytes.to_vec());
        files
    };
    let mut kills = vec![
        with(image.with_extension("new"), &bytes[..bytes.len() / 2]),
        with(image.clone(), bytes),
    ];
    kills.extend((0..old.len()).map(|removed| {
        let left = old[removed..].iter();
        let left = left.map(|path| ((*path).clone(), before[*path].clone()));
        after.clone().into_iter().chain(left).collect()
    }));
    for (step, left) in kills.iter().enumerate() {
        // The restart happens at once, or after more states have expired.
        for (due, expected) in [(horizon, &after), (newest, &at_last)] {
            std::fs::remove_dir_all(directory).unwrap();
            std::fs::create_dir(directory).unwrap();
            for (path, bytes) in left {
                std::fs::write(path, bytes).unwrap();
            }
            let proved = model.restore_test(0, horizon);
            let history = proved.unwrap_or_else(|error| panic!("step {step}: {error}"));
            history.mark_tested().unwrap();
            for past in window {
                let checked = model.check(&history, past);
                checked.unwrap_or_else(|error| panic!("step {step}, {}: {error}", past.position));
            }
            forget(due);
            let there: Vec<_> = files_in(directory).into_keys().collect();
            assert!(there.iter().eq(expected.keys()), "step {step}: {there:?}");
            model.restore_test(0, due).unwrap();
        }
    }
}

/// If the base image is corrupt, no file is removed.
#[test]
fn nothing_is_removed_that_cannot_be_verified() {
    let mut model = Model::new(3);
    model.miss();
    model.begin_anew();
    for _ in 0..30 {
        model.step();
    }
    let files = || std::fs::read_dir(model.directory()).unwrap().count();
    let history = History::open(model.directory()).unwrap();
    let mut images = 0;
    for path in model.directory().list().unwrap() {
        if path.extension().is_some_and(|kind| kind == "image") {
            let mut bytes = std::fs::read(&path).unwrap();
            let last = bytes.len() - 1;
            bytes[last] ^= 1;
            std::fs::write(&path, bytes).unwrap();
            images += 1;
        }
    }
    assert!(images > 0);
    let (before, horizon) = (files(), model.past.last().unwrap().clock_ms);
    let result = history.prune_before(horizon, &model.scratch(), PAGES);
    assert!(result.is_err(), "{result:?}");
    assert_eq!(files(), before);
}

/// A removal was cut short after its image was written, and the image was damaged since.
#[test]
fn image_of_an_earlier_try_is_verified_before_anything_is_removed() {
    let mut model = Model::new(3);
    for _ in 0..30 {
        model.step();
    }
    let files = || files_in(model.directory());
    let forget = || {
        let history = History::open(model.directory()).unwrap();
        history.prune_before(model.past.last().unwrap().clock_ms, &model.scratch(), PAGES)
    };
    let before = files();
    assert!(forget().unwrap().is_some());
    let mut left = files().into_iter();
    let (image, mut bytes) = left
        .find(|(path, _)| path.extension().is_some_and(|kind| kind == "image"))
        .unwrap();
    for (path, bytes) in before {
        std::fs::write(path, bytes).unwrap();
    }
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(image, bytes).unwrap();

    let before = files();
    let result = forget();
    assert!(result.is_err(), "{result:?}");
    assert!(files() == before);
}
