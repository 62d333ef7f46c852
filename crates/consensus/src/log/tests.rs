//! Files that are reused hold old records with good CRCs. No crash may bring one of them back.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::Path;

use openraft::EntryPayload;
use tidemark_engine::Severity;
use tidemark_host::budget::Pool;
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::{LocalId, NodeId};

use super::*;
use crate::Command;
use crate::codec::{StoredLogId, StoredPayload};
use crate::delta::tests::{golden_payloads, seeded, update};
use crate::offline::log_check::check_log;
use crate::testing::transaction;

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// A log with small segments, in a node's directory.
struct Log {
    contents: Contents,
    files: Files,
    home: TempDir,
}

/// All files in a node's directory.
type Disk = BTreeMap<DiskPath, Vec<u8>>;

impl Log {
    fn on(disk: &Disk) -> Self {
        let home = TempDir::new().unwrap();
        std::fs::create_dir(home.path().join("log")).unwrap();
        for (name, bytes) in disk {
            std::fs::write(home.path().join(name), bytes).unwrap();
        }
        let mut found = check_log(home.path(), NodeId(1)).findings;
        // Ignore findings about the `applied` file. It would justify purged entries, but these tests do not write it.
        found
            .retain(|found| found.severity == Severity::Damage && !found.path.ends_with("applied"));
        assert_eq!(found, []);
        let (contents, files) = open_log(&LogOptions {
            directory: home.path().join("log"),
            node: NodeId(1),
            cache: Pool::new(10_000),
            cache_entries: 100,
            segment_bytes: 30_000,
            is_used: false,
        })
        .unwrap();
        Self {
            contents,
            files,
            home,
        }
    }

    fn disk(&self) -> Disk {
        let home = self.home.path();
        let files = std::fs::read_dir(home.join("log")).unwrap();
        let files = files.map(|file| DiskPath::system("log").join(file.unwrap().file_name()));
        let read = |name: DiskPath| (name.clone(), std::fs::read(home.join(name)).unwrap());
        files
            .chain([DiskPath::system("log.synced")])
            .map(read)
            .collect()
    }

    fn append(&mut self, term: u64, pages: u32) {
        let index = self.contents.state().last.map_or(0, |last| last.index + 1);
        let id = StoredLogId { term, index };
        let payload = if self.contents.state().has_deltas() && !index.is_multiple_of(4) {
            update(LocalId::CATALOGUE, term * 300 + index, pages)
        } else {
            payload(id, pages)
        };
        self.write(Record::Entry(id, payload));
    }

    fn write(&mut self, record: Record) {
        self.contents.write(record).unwrap();
    }

    fn flush(&mut self) {
        self.files.write(self.contents.take()).unwrap();
        self.contents.note_synced(self.files.end());
    }

    fn entries(&mut self) -> Vec<(StoredLogId, StoredPayload)> {
        self.contents
            .read(0, u64::MAX, &mut Cursor::default())
            .map(Result::unwrap)
            .collect()
    }

    /// The salt of the open segment.
    fn salt(&self) -> Salt {
        let (_, last) = segment::list(&self.home.path().join("log"))
            .unwrap()
            .pop()
            .unwrap();
        segment::salt(&std::fs::read(last).unwrap()).unwrap()
    }

    /// A log whose open segment is a reused file, in which new records line up with old ones.
    fn reused() -> Self {
        let mut log = Self::on(&Disk::new());
        // From here on all state records are of one size.
        log.write(Record::Purged(StoredLogId { term: 1, index: 0 }));
        while log.salt() == Salt::default() || log.entries().len() < 2 {
            log.append(1, 1);
            if log.contents.segments() == 3 {
                log.write(Record::Purged(log.contents.state().last.unwrap()));
            }
            log.flush();
        }
        log
    }
}

fn payload(id: StoredLogId, pages: u32) -> StoredPayload {
    let command = Command::Transaction(transaction(id.term * 1000 + id.index, pages));
    StoredPayload(EntryPayload::Normal(command.into()))
}

#[test]
fn old_records_after_the_last_one_of_a_reused_file_are_not_read() {
    let mut log = Log::reused();
    for _ in 0..3 {
        let disk = log.disk();
        let mut segments = disk
            .iter()
            .filter_map(|(n, b)| Some((segment::begins(n)?, b)));
        let (begins, bytes) = segments.next_back().unwrap();
        let after = &bytes[usize::try_from(log.files.end() - begins).unwrap()..];
        assert!(
            Record::decode(after, &mut None).is_ok(),
            "an old record is next"
        );
        assert!(Log::on(&disk).entries() == log.entries());
        log.append(1, 1);
        log.flush();
    }
}

/// `tidemark verify --repair` removes a `log.synced` that is damaged.
#[test]
fn without_the_synced_offset_old_bytes_are_still_told_from_a_damaged_record() {
    let mut log = Log::reused();
    log.append(1, 2);
    log.flush();
    let mut disk = log.disk();
    disk.remove(&DiskPath::system("log.synced"));
    assert!(Log::on(&disk).entries() == log.entries());

    let directory = log.home.path().join("log");
    let (begins, last) = segment::list(&directory).unwrap().pop().unwrap();
    let mut bytes = std::fs::read(&last).unwrap();
    bytes[usize::try_from(log.files.end() - begins).unwrap() - 100] ^= 1;
    std::fs::write(last, bytes).unwrap();
    let refused = tail::repair(&directory, tail::LogEvidence::default()).unwrap_err();
    assert!(refused.to_string().contains("nothing tells"), "{refused}");
}

/// Simulates several power failures during each flush, and sometimes continues from the crashed state.
#[test]
fn whatever_sectors_of_a_flush_reach_the_disk_the_log_keeps_what_was_durable() {
    check_power_failures(Log::on(&Disk::new()));
}

#[test]
fn deltas_survive_power_failures_truncations_and_purges() {
    let mut log = Log::on(&Disk::new());
    log.contents.enable_deltas().unwrap();
    log.flush();
    check_power_failures(log);
}

fn check_power_failures(mut log: Log) {
    let mut random = seeded();
    let (mut term, mut in_reused) = (1, 0);
    for _ in 0..300 {
        let held = log.entries();
        if held.len() > 6 {
            let (id, _) = held[random.usize(1..held.len())];
            match random.u8(..4) {
                0 => log.write(Record::Truncated(Some(id))),
                _ => log.write(Record::Purged(id)),
            }
            term += 1;
            log.flush();
        }
        let (before, durable) = (log.disk(), log.entries());
        for _ in 0..random.u8(1..4) {
            log.append(term, random.u32(1..3));
        }
        log.flush();
        let (after, written) = (log.disk(), log.entries());
        assert!(written.starts_with(&durable));
        assert!(
            Log::on(&after).entries() == written,
            "the process is killed"
        );
        if !before.keys().eq(after.keys()) {
            // Skip a flush that started a new segment: it had several syncs.
            continue;
        }
        in_reused += usize::from(log.salt() != Salt::default());
        let mut torn = before;
        for (name, bytes) in torn.iter_mut().filter(|(name, _)| name.starts_with("log/")) {
            bytes.resize(after[name].len(), 0);
            let sectors = bytes.chunks_mut(SECTOR_BYTES);
            for (old, new) in sectors.zip(after[name].chunks(SECTOR_BYTES)) {
                if random.u8(..12) > 0 {
                    old.copy_from_slice(new);
                }
            }
        }
        let mut survivor = Log::on(&torn);
        let kept = survivor.entries();
        assert!(kept.starts_with(&durable) && written.starts_with(&kept));
        if random.u8(..16) == 0 {
            (log, term) = (survivor, term + 1);
        }
    }
    assert!(
        in_reused > 20,
        "only {in_reused} failures met a reused file"
    );
}

#[test]
fn a_closed_log_leaves_nothing_but_its_records() {
    let Log {
        contents,
        files,
        home,
    } = Log::reused();
    files.close().unwrap();
    let files = std::fs::read_dir(home.path().join("log")).unwrap();
    let bytes = files.map(|file| file.unwrap().metadata().unwrap().len());
    assert_eq!(bytes.sum::<u64>(), contents.bytes());
}

/// A backup may be made of hard links.
#[test]
fn a_segment_with_another_name_is_not_reused() {
    let mut log = Log::on(&Disk::new());
    (0..10).for_each(|_| log.append(1, 1));
    log.flush();
    let backup = log.home.path().join("backup");
    std::fs::hard_link(segment::path(&log.home.path().join("log"), 0), &backup).unwrap();
    let bytes = std::fs::read(&backup).unwrap();
    log.write(Record::Purged(StoredLogId { term: 1, index: 9 }));
    log.flush();
    (0..20).for_each(|_| log.append(1, 1));
    log.flush();
    assert!(std::fs::read(&backup).unwrap() == bytes);
}

/// The golden file of a reused segment must stay readable, and be written identically with the same salt.
#[test]
fn the_golden_segment_of_version_2_is_read_and_written_the_same() {
    const SALT: Salt = Salt(0x5a17_ed01);
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/log-2.wal");
    let id = |index| StoredLogId { term: 3, index };
    let state = LogState {
        last: Some(id(8)),
        purged: Some(id(8)),
        ..Log::on(&Disk::new()).contents.state().clone()
    };
    let blank = StoredPayload(EntryPayload::Blank);
    let mut written = Vec::new();
    for (record, salt) in [
        (Record::State(state), SALT),
        (Record::Entry(id(9), blank.clone()), SALT),
        (Record::Committed(id(9)), SALT),
        // A stale record from the file's previous use.
        (Record::Entry(id(10), blank.clone()), Salt::default()),
    ] {
        record.encode(salt, &mut written).unwrap();
    }
    assert!(written == std::fs::read(golden).unwrap());

    let scratch = TempDir::new().unwrap();
    synced::SyncedFile::begin(&scratch.path().join("log"), 5000).unwrap();
    let synced = std::fs::read(scratch.path().join("log.synced")).unwrap();
    let mut log = Log::on(&Disk::from([
        (segment::path(&DiskPath::system("log"), 5000), written),
        (DiskPath::system("log.synced"), synced),
    ]));
    assert_eq!(log.entries(), [(id(9), blank)]);
    assert_eq!(log.contents.state().committed, Some(id(9)));
    assert_eq!(log.salt(), SALT);
}

#[test]
fn the_golden_segment_of_version_3_is_read_and_written_the_same() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/log-3.wal");
    let ids = (0..).map(|index| StoredLogId { term: 3, index });
    let entries: Vec<_> = ids.zip(golden_payloads()).collect();
    let mut log = Log::on(&Disk::new());
    log.contents.enable_deltas().unwrap();
    for (id, payload) in entries.clone() {
        log.write(Record::Entry(id, payload));
    }
    log.flush();
    let name = segment::path(&DiskPath::system("log"), 0);
    let written = &log.disk()[&name][..usize::try_from(log.files.end()).unwrap()];
    let golden = std::fs::read(golden).unwrap();
    assert!(written == golden);
    assert_eq!(Log::on(&Disk::from([(name, golden)])).entries(), entries);
}

/// The log is read in batches for a lagging follower, and a batch may be requested again.
#[test]
fn reading_deltas_in_order_passes_a_segment_once_and_bounds_count_whole_pages() {
    const COUNT: u64 = 6000;
    let home = TempDir::new().unwrap();
    let options = LogOptions {
        directory: home.path().join("log"),
        node: NodeId(1),
        cache: Pool::new(100_000),
        cache_entries: 100,
        segment_bytes: 4 << 20,
        is_used: false,
    };
    let id = |index| StoredLogId { term: 1, index };
    let entry = |index| match index {
        // Longer than a step of the cursor, and too long for a delta.
        50 => payload(id(index), 300),
        _ => update(LocalId::CATALOGUE, index, 1 + u32::from(index % 3 == 0)),
    };
    for indexes in [0..1000, 1000..COUNT] {
        let (mut log, mut files) = open_log(&options).unwrap();
        if indexes.start == 0 {
            log.enable_deltas().unwrap();
        }
        for index in indexes {
            log.write(Record::Entry(id(index), entry(index))).unwrap();
        }
        assert!(log.unsynced_bytes() > 1000 * 4096);
        log.write(Record::Purged(id(999))).unwrap();
        files.write(log.take()).unwrap();
    }
    let (mut log, _files) = open_log(&options).unwrap();
    assert_eq!(log.segments(), 2);
    assert!(log.bytes() < 310 * 4096 + COUNT * 180, "{}", log.bytes());
    let whole = Record::Entry(id(0), entry(0)).bytes().unwrap();
    assert_eq!(log.growth() / whole, COUNT - 1000);
    assert_eq!(log.index_before(10 * whole), Some(COUNT - 11));
    let mut cursor = Cursor::default();
    assert_eq!(log.read(COUNT - 20, COUNT, &mut cursor).count(), 20);
    assert_eq!(log.cache_misses(), 0, "the uncommitted end is in memory");
    let mut steps = |start| {
        let seeks = std::iter::repeat_with(|| log.seek(start, start + 100, &mut cursor).unwrap());
        let steps = seeks.take_while(|is_there| !is_there).count();
        let read = log
            .read(start, start + 100, &mut cursor)
            .map(Result::unwrap);
        assert!(read.eq((start..start + 100).map(|index| (id(index), entry(index)))));
        steps
    };
    assert!(steps(2000) > 1);
    for start in (2100..COUNT).step_by(100) {
        assert_eq!([steps(start), steps(start - 50)], [0, 0], "at {start}");
    }
    assert!(steps(1000) > 0);
}

/// Writes one segment with small deltas, commit marks and large whole entries. Returns its options and entries.
fn mixed_log(home: &DiskPath) -> (LogOptions, Vec<(StoredLogId, StoredPayload)>) {
    let options = LogOptions {
        directory: home.join("log"),
        node: NodeId(1),
        cache: Pool::new(100_000),
        cache_entries: 100,
        segment_bytes: 64 << 20,
        is_used: false,
    };
    let (mut log, mut files) = open_log(&options).unwrap();
    log.enable_deltas().unwrap();
    let mut entries = Vec::new();
    for index in 0..1000 {
        let id = StoredLogId { term: 1, index };
        let entry = match index {
            50 | 51 => payload(id, 300),
            _ => update(LocalId::CATALOGUE, index, 1),
        };
        if let Some(before) = log.state().last {
            log.write(Record::Committed(before)).unwrap();
        }
        log.write(Record::Entry(id, entry.clone())).unwrap();
        entries.push((id, entry));
    }
    files.write(log.take()).unwrap();
    files.close().unwrap();
    (options, entries)
}

/// Returns the result of `work`, the bytes that it read and wrote, and its calls to read.
fn counted<T>(work: impl FnOnce() -> T) -> (T, [u64; 3]) {
    let counts = || {
        let text = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        ["rchar: ", "wchar: ", "syscr: "].map(|name| {
            let count = text.lines().find_map(|line| line.strip_prefix(name));
            count.unwrap().parse::<u64>().unwrap()
        })
    };
    let (before, result, after) = (counts(), work(), counts());
    (result, [0, 1, 2].map(|at| after[at] - before[at]))
}

#[test]
fn opening_and_replaying_each_read_the_log_once() {
    let home = TempDir::new().unwrap();
    let (options, entries) = mixed_log(home.path());
    let ((mut log, _files), [read, ..]) = counted(|| open_log(&options).unwrap());
    let once = log.bytes() + 10_000;
    assert!(read < once, "{read} of {once}");
    let mut cursor = Cursor::default();
    let ((), [read, _, calls]) = counted(|| {
        for batch in entries.chunks(64) {
            let start = batch[0].0.index;
            while !log.seek(start, start + 64, &mut cursor).unwrap() {}
            let found = log.read(start, start + 64, &mut cursor).map(Result::unwrap);
            assert!(found.eq(batch.iter().cloned()));
        }
    });
    assert!(read < once && calls < 30, "{read} of {once}, {calls} calls");
}

#[test]
fn a_start_rewrites_exactly_what_is_not_known_to_be_synced() {
    let home = TempDir::new().unwrap();
    let log = mixed_log(home.path()).0.directory;
    let path = segment::path(&log, 5000);
    std::fs::rename(segment::path(&log, 0), &path).unwrap();
    let bytes = std::fs::read(&path).unwrap();
    let all = bytes.len() as u64;
    for (synced, unsynced) in [
        (Some(5000 + all), 0),
        (Some(5100), all - 100),
        (Some(7), all),
        (None, all),
    ] {
        let known = tail::LogEvidence {
            synced,
            is_used: true,
        };
        let (last, [_, written, _]) = counted(|| tail::repair(&log, known).unwrap());
        assert_eq!(written, unsynced);
        assert!(last == bytes && std::fs::read(&path).unwrap() == bytes);
    }
}

#[test]
fn a_stop_leaves_only_the_state_once_all_entries_are_purged() {
    let home = TempDir::new().unwrap();
    let (options, entries) = mixed_log(home.path());
    let first = segment::path(&options.directory, 0);
    let backup = home.path().join("backup");
    std::fs::hard_link(&first, &backup).unwrap();
    for purged in [998, 999] {
        let (mut log, mut files) = open_log(&options).unwrap();
        log.write(Record::Purged(entries[purged].0)).unwrap();
        files.write(log.take()).unwrap();
        files.close().unwrap();
        let (fence, failure) = Default::default();
        store::LogStore::open(&options, None, fence, failure)
            .unwrap()
            .close();
        let (opened, _) = open_log(&options).unwrap();
        assert_eq!(opened.state(), log.state());
        assert_eq!(opened.bytes() < 200, purged == 999);
    }
    // Simulate a crash before the old segment was removed.
    std::fs::rename(backup, first).unwrap();
    let (log, _) = open_log(&options).unwrap();
    assert_eq!(log.state().purged, Some(entries[999].0));
}
