#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tidemark_host::{DiskPath, Mode, TempDir};

use super::*;
use crate::{DataKey, EncryptedDisk, NodeKeys, WrappedKey};

/// One file, accessible both as stored (encrypted) and as a node reads it (decrypted).
struct TestFile {
    stored: DiskPath,
    key: DataKey,
    _home: TempDir,
}

impl TestFile {
    fn new() -> Self {
        let home = TempDir::new().unwrap();
        Self {
            stored: home.path().join("file"),
            key: DataKey::generate(),
            _home: home,
        }
    }

    /// Returns the decrypted view of the file. Each call simulates a new process.
    fn seen(&self) -> DiskPath {
        EncryptedDisk::over(&self.stored, &self.key)
    }
}

fn bytes(random: &mut fastrand::Rng, length_max: usize) -> Vec<u8> {
    let length = random.usize(1..=length_max);
    Vec::from_iter((0..length).map(|_| random.u8(1..)))
}

#[test]
fn it_behaves_like_a_plain_file_through_any_handles() {
    for seed in 0..60 {
        let (mut random, both) = (fastrand::Rng::with_seed(seed), TestFile::new());
        let scale = [40, 1500, 2 * CHUNK_BYTES][[0, 0, 1, 1, 1, 2][random.usize(..6)]];
        let paths = [both.stored.with_file_name("plain"), both.seen()];
        let mut handles = Vec::new();
        for _ in 0..if scale > CHUNK_BYTES { 15 } else { 150 } {
            let (offset, content) = (random.usize(..2 * scale) as u64, bytes(&mut random, scale));
            let step = if handles.is_empty() {
                0
            } else {
                random.u8(..12)
            };
            let mode = match step {
                0 => Some(Mode::CREATE),
                1 => Some(Mode::WRITE),
                _ => None,
            };
            handles.extend(mode.map(|mode| paths.each_ref().map(|it| it.open_with(mode).unwrap())));
            let files = &handles[random.usize(..handles.len())];
            let read = [0, 1].map(|at| {
                match step {
                    2..4 => files[at].set_len(offset),
                    4..6 => paths[at].open_with(Mode::APPEND).unwrap().append(&content),
                    6..10 => files[at].write_all_at(&content, offset),
                    _ => Ok(()),
                }
                .unwrap();
                let mut part = vec![9; content.len()];
                let read = files[at].fill_at(&mut part, offset / 2).unwrap();
                (part[..read].to_vec(), paths[at].size().unwrap())
            });
            assert!(read[0] == read[1], "seed {seed}");
            assert!(
                paths[0].read().unwrap() == both.seen().read().unwrap(),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn equal_content_is_stored_differently_in_each_place_and_file() {
    let both = TestFile::new();
    let paths = [both.seen(), both.seen().with_file_name("other")];
    let mut blocks = std::collections::HashSet::new();
    for path in paths {
        path.write([0; 8192]).unwrap();
        let stored = both.stored.with_path(&path).read().unwrap();
        blocks.extend(stored[HEADER..][..8192].chunks(BLOCK).map(<[u8]>::to_vec));
    }
    assert_eq!(blocks.len(), 2 * 8192 / BLOCK);
}

#[test]
fn torn_write_changes_no_byte_outside_of_it() {
    let mut random = fastrand::Rng::with_seed(2);
    for _ in 0..500 {
        let (both, old) = (TestFile::new(), bytes(&mut random, 1500));
        both.seen().write(&old).unwrap();
        let mut torn = both.stored.read().unwrap();
        let (offset, new) = (random.usize(..=old.len()), bytes(&mut random, 1500));
        let file = both.seen().open_with(Mode::WRITE).unwrap();
        file.write_all_at(&new, offset as u64).unwrap();
        let after = both.stored.read().unwrap();
        let length = random.usize(torn.len()..=after.len());
        torn.resize(after.len(), 0);
        for (sector, written) in torn.chunks_mut(SECTOR).zip(after.chunks(SECTOR)) {
            if random.bool() {
                sector.copy_from_slice(written);
            }
        }
        both.stored.write(&torn[..length]).unwrap();
        let left = both.seen().read().unwrap();
        assert!(left.len() >= old.len());
        for (at, byte) in left.iter().enumerate() {
            let written = at.checked_sub(offset).and_then(|at| new.get(at));
            assert!(byte == old.get(at).unwrap_or(&0) || Some(byte) == written);
        }
    }
}

#[test]
fn file_whose_header_was_lost_has_zeros_before_and_after_a_write() {
    let damages: [fn(&mut [u8]); 3] = [
        |header| header.fill(0),
        |header| fastrand::Rng::with_seed(1).fill(header),
        |header| header.chunks_mut(HEADER / 2).for_each(|copy| copy[20] ^= 1),
    ];
    for damage in damages {
        let both = TestFile::new();
        both.seen().write([7; 100]).unwrap();
        let mut stored = both.stored.read().unwrap();
        damage(&mut stored[..HEADER]);
        both.stored.write(stored).unwrap();
        assert_eq!(both.seen().read().unwrap(), [0; 100]);
        let file = both.seen().open_with(Mode::APPEND).unwrap();
        file.append(&[1]).unwrap();
        assert_eq!(both.seen().read().unwrap(), [&[0; 100][..], &[1]].concat());
    }
}

#[test]
fn file_that_is_plain_or_of_another_key_is_not_opened_unless_it_is_emptied() {
    let both = TestFile::new();
    let other = EncryptedDisk::over(&both.stored, &DataKey::generate());
    let history = "TMHS".repeat(9999);
    for (writer, content) in [
        (&both.stored, "short"),
        (&both.stored, &history),
        (&other, "not ours"),
    ] {
        writer.write(content).unwrap();
        let refused = both.seen().open_with(Mode::WRITE).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::InvalidData);
        assert_eq!(writer.read().unwrap(), content.as_bytes());
        both.seen().write("ours").unwrap();
        assert_eq!(both.seen().read().unwrap(), b"ours");
    }
}

#[test]
fn read_beside_writes_to_the_same_block_sees_the_bytes_that_stay() {
    let both = TestFile::new();
    let (path, is_done) = (both.seen(), AtomicBool::new(false));
    path.write(*b"stays...").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let file = path.open_with(Mode::WRITE).unwrap();
            (0..20_000_u32).for_each(|it| file.write_all_at(&it.to_le_bytes(), 8).unwrap());
            is_done.store(true, Relaxed);
        });
        let (file, mut read) = (path.open().unwrap(), [0; 8]);
        while !is_done.load(Relaxed) {
            file.read_exact_at(&mut read, 0).unwrap();
            assert_eq!(&read, b"stays...");
        }
    });
}

#[test]
fn copy_is_readable_on_the_disk_that_it_was_made_on() {
    let both = TestFile::new();
    both.seen().write("content").unwrap();
    let plain = both.stored.with_file_name("plain");
    let other = EncryptedDisk::over(&plain.with_file_name("other"), &DataKey::generate());
    for to in [both.seen().with_file_name("same"), other, plain] {
        both.seen().copy(&to).unwrap();
        assert_eq!(to.read().unwrap(), b"content");
    }
}

/// These bytes were produced with OpenSSL, from the format's specification.
#[test]
fn file_and_wrapped_key_of_version_1_are_read() {
    let wrapped = WrappedKey(
        include_str!("../../testdata/wrapped-key-1.txt")
            .trim()
            .to_owned(),
    );
    let keys = NodeKeys::parse(&"1".repeat(64)).unwrap();
    assert_eq!(keys.fingerprint(), wrapped.fingerprint());
    let both = TestFile {
        key: keys.unwrap_key(&wrapped).unwrap(),
        ..TestFile::new()
    };
    both.stored
        .write(include_bytes!("../../testdata/file-1.bin"))
        .unwrap();
    assert_eq!(
        both.seen().read_to_string().unwrap(),
        "tidemark".repeat(70) + "end"
    );
}
