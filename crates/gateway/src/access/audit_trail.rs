//! Stores the audit events of [`super::audit`] in files that administrators can query, one JSON [`AuditEntry`] per line.
//!
//! A file is rotated at [`FILE_BYTES_MAX`], and one old file is kept. Actions and refused requests have separate files, so that a
//! burst of refusals cannot displace the actions.
//!
//! One background thread handles appends and queries in order, so a query sees all earlier entries. Requests never wait for an
//! append: if [`COMMANDS_MAX`] commands are queued, the entry appears only in the server log. There is no fsync, so a machine crash
//! may lose the last seconds.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tidemark_host::{DiskFile, DiskPath, Mode, if_exists, panic_text};
use tidemark_protocol::{DatabaseId, Failure};
use tokio::sync::oneshot;
use tracing::warn;

/// The size at which a file is rotated. All audit files together hold about 50,000 entries.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// The number of entries and queries that may wait for the thread.
const COMMANDS_MAX: usize = 1024;
const ACTIONS: &str = "deeds";
const REFUSALS: &str = "refusals";

/// One line of the audit trail. Fields without a value are left out.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditEntry {
    /// The time in RFC 3339, with milliseconds. No two entries of a node have the same.
    pub time: String,
    /// What was done, or `refuse`.
    pub action: String,
    /// The token's subject, or a placeholder such as `anybody` or `link`.
    pub who: String,
    /// The token's identifier, or its place in the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The object of the action: the name of a database, or a token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
    /// The UUID of the database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<DatabaseId>,
    /// The database from which the object was created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// How the action ended: `done`, the kind of failure, or `unknown`. A refusal has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// The reason why the request was refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The number of earlier refusals that have no entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_out: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditFilter {
    /// The start of the time range (inclusive), in milliseconds since 1970.
    pub since: u64,
    /// The end of the time range (exclusive).
    pub until: u64,
    /// The name or UUID of a database.
    pub database: Option<String>,
    /// The number of newest entries to return.
    pub count: usize,
}

/// The audit trail of a node. Clones share it.
#[derive(Clone, derive_more::Debug)]
#[debug("AuditTrail(..)")]
pub struct AuditTrail(Arc<WriterHandle>);

struct WriterHandle {
    /// Set to `None` to stop the thread.
    commands: Option<SyncSender<Command>>,
    thread: Option<JoinHandle<()>>,
}

enum Command {
    /// Appends an entry with this time, in milliseconds since 1970.
    Append(u64, Box<AuditEntry>),
    Query(AuditFilter, oneshot::Sender<io::Result<Vec<AuditEntry>>>),
}

impl AuditTrail {
    /// Opens the trail in this folder, and creates the folder if it is missing.
    pub fn open(folder: &DiskPath) -> io::Result<Self> {
        folder.create_dir_all()?;
        let mut writer = Writer {
            actions: RotatingFile::open(folder.join(ACTIONS))?,
            refusals: RotatingFile::open(folder.join(REFUSALS))?,
            last_ms: 0,
            fails: false,
        };
        let (commands, incoming) = sync_channel(COMMANDS_MAX);
        let thread = std::thread::Builder::new().name("audit".to_owned());
        let thread = thread.spawn(move || {
            // Continue after a panic, so that only the current command is lost. The server log also has every entry.
            while let Err(panic) = catch_unwind(AssertUnwindSafe(|| writer.work(&incoming))) {
                warn!(
                    panic = panic_text(&*panic),
                    "the audit trail panicked, and continues"
                );
            }
        })?;
        Ok(Self(Arc::new(WriterHandle {
            commands: Some(commands),
            thread: Some(thread),
        })))
    }

    /// Appends an entry. It gets its time from `now`, in milliseconds since 1970.
    pub(super) fn append(&self, now: u64, entry: AuditEntry) {
        // Drop the entry if the queue is full. The server log still has it.
        let _ = self.0.send(Command::Append(now, Box::new(entry)));
    }

    /// Returns the newest matching entries, newest first.
    pub(super) async fn query(&self, filter: AuditFilter) -> Result<Vec<AuditEntry>, Failure> {
        let (answer, found) = oneshot::channel();
        if !self.0.send(Command::Query(filter, answer)) {
            let busy = Failure::overloaded("the audit trail is busy");
            return Err(busy.retry_after(Duration::from_secs(1)));
        }
        let failed = |reason: &dyn fmt::Display| {
            Failure::internal(format!("the audit trail cannot be read: {reason}"))
        };
        let found = found.await.map_err(|_| failed(&"the node ends"))?;
        found.map_err(|error| failed(&error))
    }
}

impl WriterHandle {
    /// Returns false if the queue is full.
    fn send(&self, command: Command) -> bool {
        let commands = self.commands.as_ref();
        commands.is_some_and(|commands| commands.try_send(command).is_ok())
    }
}

impl Drop for WriterHandle {
    /// Waits until all queued entries are in the files.
    fn drop(&mut self) {
        self.commands = None;
        if let Some(Err(_)) = self.thread.take().map(JoinHandle::join) {
            warn!("the thread of the audit trail panicked");
        }
    }
}

/// The state of the thread.
struct Writer {
    actions: RotatingFile,
    refusals: RotatingFile,
    /// The time of the last entry.
    last_ms: u64,
    /// The last entry could not be written.
    fails: bool,
}

impl Writer {
    fn work(&mut self, commands: &Receiver<Command>) {
        for command in commands {
            match command {
                Command::Append(now, mut entry) => {
                    self.last_ms = now.max(self.last_ms + 1);
                    entry.time = format_time(self.last_ms);
                    let appended = self.append(&entry);
                    if let (Err(error), false) = (&appended, self.fails) {
                        warn!(%error, "the audit trail cannot be written: the log alone has what is done");
                    }
                    self.fails = appended.is_err();
                }
                // The caller may be gone.
                Command::Query(filter, answer) => drop(answer.send(self.query(&filter))),
            }
        }
    }

    fn append(&mut self, entry: &AuditEntry) -> io::Result<()> {
        let file = if entry.outcome.is_some() {
            &mut self.actions
        } else {
            &mut self.refusals
        };
        let mut line = serde_json::to_vec(entry)?;
        line.push(b'\n');
        file.add(&line)
    }

    fn query(&self, filter: &AuditFilter) -> io::Result<Vec<AuditEntry>> {
        let mut entries = Vec::from(self.actions.newest(filter)?);
        entries.extend(self.refusals.newest(filter)?);
        entries.sort_unstable_by(|one, other| other.time.cmp(&one.time));
        entries.truncate(filter.count);
        Ok(entries)
    }
}

/// An append-only file, and the previous one that was rotated out.
struct RotatingFile {
    path: DiskPath,
    file: DiskFile,
    bytes: u64,
}

impl RotatingFile {
    fn open(path: DiskPath) -> io::Result<Self> {
        let mut file = open_to_append(&path)?;
        let mut bytes = file.seek(SeekFrom::End(0))?;
        if bytes > 0 {
            file.seek(SeekFrom::End(-1))?;
            let mut last = [0];
            file.read_exact(&mut last)?;
            if last != *b"\n" {
                // End a truncated last line, so that it does not corrupt the next one.
                file.write_all(b"\n")?;
                bytes += 1;
            }
        }
        Ok(Self { path, file, bytes })
    }

    fn rotated_path(&self) -> DiskPath {
        self.path.with_extension("former")
    }

    fn add(&mut self, line: &[u8]) -> io::Result<()> {
        if self.bytes >= FILE_BYTES_MAX {
            self.path.rename(&self.rotated_path())?;
            self.file = open_to_append(&self.path)?;
            self.bytes = 0;
        }
        self.file.write_all(line)?;
        self.bytes += line.len() as u64;
        Ok(())
    }

    /// Returns the newest matching entries, oldest first.
    fn newest(&self, filter: &AuditFilter) -> io::Result<VecDeque<AuditEntry>> {
        let (since, until) = (format_time(filter.since), format_time(filter.until));
        let mut found = VecDeque::new();
        for path in [&self.rotated_path(), &self.path] {
            let Some(text) = if_exists(path.read())? else {
                continue;
            };
            // A line that was cut off is skipped.
            let lines = text.split(|byte| *byte == b'\n');
            let entries = lines.filter_map(|line| serde_json::from_slice::<AuditEntry>(line).ok());
            // All times have the same length, so their texts sort in time order.
            let entries = entries.filter(|entry| since <= entry.time && entry.time < until);
            for entry in entries.filter(|entry| entry.concerns(filter.database.as_deref())) {
                if found.len() == filter.count {
                    found.pop_front();
                }
                found.push_back(entry);
            }
        }
        Ok(found)
    }
}

impl AuditEntry {
    /// Whether the entry concerns the database with this name or UUID.
    fn concerns(&self, database: Option<&str>) -> bool {
        let Some(wanted) = database else { return true };
        let names = [&self.object, &self.source];
        names.into_iter().flatten().any(|name| name == wanted)
            || self.database.is_some_and(|id| id.to_string() == wanted)
    }
}

fn open_to_append(path: &DiskPath) -> io::Result<DiskFile> {
    path.open_with(Mode::APPEND.or_create().private())
}

/// Formats a time in RFC 3339, always with the same length.
fn format_time(ms: u64) -> String {
    /// The last millisecond whose year has four digits.
    const LAST_MS: u64 = 253_402_300_799_999;
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(ms.min(LAST_MS));
    humantime::format_rfc3339_millis(time).to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;

    use super::*;

    fn entry(object: &str, outcome: Option<&str>) -> AuditEntry {
        AuditEntry {
            action: "delete".to_owned(),
            object: Some(object.to_owned()),
            outcome: outcome.map(str::to_owned),
            ..AuditEntry::default()
        }
    }

    async fn objects(trail: &AuditTrail, filter: AuditFilter) -> Vec<String> {
        let entries = trail.query(filter).await.unwrap().into_iter();
        entries.map(|entry| entry.object.unwrap()).collect()
    }

    const ALL: AuditFilter = AuditFilter {
        since: 0,
        until: u64::MAX,
        database: None,
        count: 3,
    };

    #[tokio::test]
    async fn newest_entries_are_found_after_a_restart_and_a_cut_line() {
        let home = TempDir::new().unwrap();
        let trail = AuditTrail::open(home.path()).unwrap();
        trail.append(1000, entry("a", Some("done")));
        trail.append(1000, entry("b", None));
        trail.append(5000, entry("c", Some("done")));
        trail.append(6000, entry("d", Some("done")));
        assert_eq!(objects(&trail, ALL).await, ["d", "c", "b"]);
        let early = AuditFilter { until: 5000, ..ALL };
        assert_eq!(objects(&trail, early).await, ["b", "a"]);
        let of_one = AuditFilter {
            database: Some("c".to_owned()),
            ..ALL
        };
        assert_eq!(objects(&trail, of_one).await, ["c"]);

        drop(trail);
        let path = home.path().join(ACTIONS);
        let mut text = path.read().unwrap();
        text.truncate(text.len() - 5);
        path.write(text).unwrap();
        let trail = AuditTrail::open(home.path()).unwrap();
        trail.append(7000, entry("e", Some("done")));
        assert_eq!(objects(&trail, ALL).await, ["e", "c", "b"]);
    }

    #[tokio::test]
    async fn files_are_bounded_and_refusals_push_out_no_action() {
        let home = TempDir::new().unwrap();
        let mut writer = Writer {
            actions: RotatingFile::open(home.path().join(ACTIONS)).unwrap(),
            refusals: RotatingFile::open(home.path().join(REFUSALS)).unwrap(),
            last_ms: 0,
            fails: false,
        };
        let append = |writer: &mut Writer, number: u64, entry| {
            let time = format_time(number);
            writer.append(&AuditEntry { time, ..entry }).unwrap();
        };
        append(&mut writer, 0, entry("deed", Some("done")));
        let long = "x".repeat(64 << 10);
        for number in 1..=200 {
            append(&mut writer, number, entry(&long, None));
        }
        let files = home.path().list().unwrap().into_iter();
        let bytes = files.map(|file| file.size().unwrap());
        let bytes: u64 = bytes.sum();
        assert!(bytes <= 2 * (FILE_BYTES_MAX + (65 << 10)), "{bytes}");
        let all = AuditFilter { count: 1000, ..ALL };
        let found = writer.query(&all).unwrap();
        assert_eq!(found[0].time, format_time(200));
        assert!(found.len() >= 64, "{}", found.len());
        assert_eq!(found.last().unwrap().object.as_deref(), Some("deed"));
    }
}
