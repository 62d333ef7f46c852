//! Writes the Raft log's records to its segment files, and syncs them.
//!
//! Syncing a file that has grown also commits the file system's journal, which doubles the time. So writes avoid growing the file:
//!
//! - A purged segment's file is kept as a *spare*, unless the disk is full, and is reused for a later segment with a new [`Salt`].
//! - Without a spare, small writes that reach the end of the file preallocate more of it with zeros.
//!
//! # Crash safety
//!
//! - All records are durable when [`Files::write`] returns. After an error, the log must be reopened.
//! - A segment is trimmed and synced before the next is created. So only the last can end in garbage, which [`super::tail`] removes.
//! - A spare's first record is overwritten and synced before the file is renamed. So its old records are never read.
//! - Older releases cannot parse a record that enables delta encoding, and would truncate it as a torn write. So such a record is
//!   durably marked as synced in `log.synced` before later writes are acknowledged.
//! - A segment is unlinked or renamed only after its purge record is durable. The directory is synced before the file changes.

use std::io;

use tidemark_host::{DiskFile, DiskPath, Mode};

use super::contents::{Changes, Step};
use super::record::{LogState, Record, Salt};
use super::synced::SyncedFile;
use super::{disposal, segment};

/// The most purged segments that are kept for reuse: as many as one compaction frees by default.
const SPARES_MAX: usize = 6;
/// Bytes of records that are buffered for one write call.
const BUFFER_BYTES: usize = 1 << 20;
/// The minimum and maximum bytes to preallocate. Within them, the file size doubles. More would slow down the flush.
const PREALLOCATE_BYTES: (u64, u64) = (16 << 10, 128 << 10);
/// Zeros are written 4 KiB at a time. Larger writes create larger page cache folios, which each small write would dirty whole.
static ZEROS: [u8; 4 << 10] = [0; _];
/// Writes of at least this size skip preallocation, which would cost more than it saves.
const LARGE_WRITE_BYTES: usize = 64 << 10;

pub(crate) struct Files {
    directory: DiskPath,
    open: OpenSegment,
    /// Encoded records that come after those in the file.
    buffer: Vec<u8>,
    spares: Vec<DiskPath>,
    /// Segments that begin before this offset may hold data to be erased, so their files are not reused.
    erased_before: u64,
    synced: SyncedFile,
    /// Keeps other processes out of the directory.
    _lock: DiskFile,
}

/// The last segment.
struct OpenSegment {
    file: DiskFile,
    /// The segment's offset in the log.
    begins: u64,
    salt: Salt,
    /// Bytes of the segment's records.
    used: u64,
    /// Bytes of the file.
    length: u64,
}

impl Files {
    /// Opens the last segment for appending. It must be durable and hold only complete records.
    pub(super) fn open(
        directory: &DiskPath,
        begins: u64,
        salt: Salt,
        lock: DiskFile,
    ) -> io::Result<Self> {
        let path = segment::path(directory, begins);
        let file = path.open_with(Mode::WRITE)?;
        let length = file.size()?;
        Ok(Self {
            directory: directory.to_owned(),
            open: OpenSegment {
                file,
                begins,
                salt,
                used: length,
                length,
            },
            buffer: Vec::new(),
            spares: Vec::new(),
            erased_before: 0,
            synced: SyncedFile::begin(directory, begins + length)?,
            _lock: lock,
        })
    }

    /// Makes the changes durable. Blocks.
    pub(crate) fn write(&mut self, changes: Changes) -> io::Result<()> {
        let Changes {
            steps,
            purged,
            erased_before,
        } = changes;
        if let Some(offset) = erased_before {
            self.erased_before = offset;
            self.remove_spares()?;
        }
        let allows_deltas = steps.iter().any(|step| match step {
            Step::Begin(state) | Step::Write(Record::State(state)) => state.has_deltas(),
            Step::Write(_) => false,
        });
        for step in steps {
            match step {
                Step::Write(record) => record.encode(self.open.salt, &mut self.buffer)?,
                Step::Begin(state) => self.begin_segment(state)?,
            }
            if self.buffer.len() >= BUFFER_BYTES {
                self.write_buffer()?;
            }
        }
        self.write_buffer()?;
        self.open.file.sync_data()?;
        if allows_deltas {
            self.synced.note_durably(self.end())?;
        } else {
            self.synced.note(self.end());
        }
        if purged.is_empty() {
            return Ok(());
        }
        self.remove(&purged)
    }

    /// Offset after the last record.
    pub(crate) fn end(&self) -> u64 {
        self.open.begins + self.open.used
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        let Self { open, buffer, .. } = self;
        let used = open.used + buffer.len() as u64;
        open.file.write_all_at(buffer, open.used)?;
        if used > open.length {
            open.length = used;
            let ahead = used.clamp(PREALLOCATE_BYTES.0, PREALLOCATE_BYTES.1);
            while buffer.len() < LARGE_WRITE_BYTES && open.length < used + ahead {
                open.file.write_all_at(&ZEROS, open.length)?;
                open.length += ZEROS.len() as u64;
            }
        }
        open.used = used;
        buffer.clear();
        Ok(())
    }

    fn begin_segment(&mut self, state: LogState) -> io::Result<()> {
        self.write_buffer()?;
        self.trim()?;
        fail::fail_point!("log::before_segment");
        let begins = self.end();
        let path = segment::path(&self.directory, begins);
        let spare = self.spares.pop();
        let (file, salt) = match &spare {
            Some(spare) => {
                let salt = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?;
                (spare.open_with(Mode::WRITE)?, Salt(salt.max(1)))
            }
            None => (path.create_new()?, Salt::default()),
        };
        self.open = OpenSegment {
            length: file.size()?,
            file,
            begins,
            salt,
            used: 0,
        };
        Record::State(state).encode(salt, &mut self.buffer)?;
        if let Some(spare) = spare {
            self.write_buffer()?;
            self.open.file.sync_data()?;
            spare.rename(&path)?;
        }
        fail::fail_point!("log::after_segment");
        self.directory.sync()
    }

    /// Truncates the open segment after its last record, and syncs it.
    fn trim(&mut self) -> io::Result<()> {
        let open = &mut self.open;
        open.file.set_len(open.used)?;
        open.length = open.used;
        open.file.sync_all()
    }

    fn remove(&mut self, purged: &[u64]) -> io::Result<()> {
        let mut unlinked = Vec::new();
        let has_room = self
            .directory
            .space()
            .is_ok_and(|it| it.free_for_growth() > 0);
        for &begins in purged {
            let path = segment::path(&self.directory, begins);
            let may_stay = has_room && begins >= self.erased_before;
            if may_stay && self.spares.len() < SPARES_MAX && !disposal::is_hard_linked(&path)? {
                let spare = path.with_extension(segment::SPARE);
                path.rename(&spare)?;
                self.spares.push(spare);
            } else {
                disposal::unlink(&path, &mut unlinked)?;
            }
        }
        self.directory.sync()?;
        disposal::free(unlinked);
        Ok(())
    }

    fn remove_spares(&mut self) -> io::Result<()> {
        let mut unlinked = Vec::new();
        for spare in std::mem::take(&mut self.spares) {
            disposal::unlink(&spare, &mut unlinked)?;
        }
        self.directory.sync()?;
        disposal::free(unlinked);
        Ok(())
    }

    /// Removes the preallocated space and the spare segments. Blocks.
    pub(crate) fn close(mut self) -> io::Result<()> {
        self.trim()?;
        self.spares.iter().try_for_each(DiskPath::remove_file)
    }
}
