//! The audit trail as a table: what [`super::audit`] tells the log is also kept in files of the node, up to a bound.
//!
//! Deeds and refusals have files of their own, so that somebody who is refused all day pushes out no deed. Each line is an
//! [`AuditEntry`] in JSON. A file that has grown to [`FILE_BYTES_MAX`] takes the place of the one before it, which is gone then.
//!
//! One thread writes and reads, in the order in which it is asked: whoever asks after a deed finds it. Nobody waits for
//! the disk to write. What comes while [`ORDERS_MAX`] others wait is in the log alone. Nothing is synced: a machine that fails
//! may lose the last seconds, a process that ends loses nothing.

use std::collections::VecDeque;
use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidemark_host::panic_text;
use tidemark_protocol::{DatabaseId, Failure, FailureKind};
use tokio::sync::oneshot;
use tracing::warn;

/// There are twice two of them: about 50,000 entries.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// Entries and questions that may wait for the thread.
const ORDERS_MAX: usize = 1024;
const DEEDS: &str = "deeds";
const REFUSALS: &str = "refusals";

/// One line of the audit trail. What it does not have is left out.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditEntry {
    /// When, in RFC 3339 with milliseconds. No two entries of a node have the same.
    pub time: String,
    /// What was done, or `refuse`.
    pub action: String,
    /// Who did it: the name in the token, or what stands for it.
    pub who: String,
    /// The token's identifier, or its place in the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// What it was done to: the name of a database, or a token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
    /// The database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<DatabaseId>,
    /// The database that it was made out of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// How it ended: `done`, the kind of failure, or `unknown`. None of a refusal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// Why it was refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// Refusals before this one that have no entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_out: Option<u64>,
}

/// Which entries are asked for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Wanted {
    /// Milliseconds since 1970, from this one on.
    pub(crate) since: u64,
    /// Up to this one, without it.
    pub(crate) until: u64,
    /// Name or UUID of a database.
    pub(crate) database: Option<String>,
    /// The newest ones, so many.
    pub(crate) count: usize,
}

/// See the module. Clones are the same.
#[derive(Clone)]
pub struct AuditTrail(Arc<Desk>);

struct Desk {
    /// None once it is to end.
    orders: Mutex<Option<SyncSender<Order>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

enum Order {
    /// At this time, in milliseconds since 1970.
    Keep(u64, Box<AuditEntry>),
    Tell(Wanted, oneshot::Sender<io::Result<Vec<AuditEntry>>>),
}

impl AuditTrail {
    /// The one whose files lie in this folder, which is made if it is not there.
    pub fn open(folder: &Path) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        let mut clerk = Clerk {
            deeds: Record::open(folder.join(DEEDS))?,
            refusals: Record::open(folder.join(REFUSALS))?,
            last_ms: 0,
            fails: false,
        };
        let (orders, incoming) = sync_channel(ORDERS_MAX);
        let thread = std::thread::Builder::new().name("audit".to_owned());
        let thread = thread.spawn(move || {
            // A panic costs one order, not the rest of the trail. The log has every entry too.
            while let Err(panic) = catch_unwind(AssertUnwindSafe(|| clerk.work(&incoming))) {
                warn!(
                    panic = panic_text(&*panic),
                    "the audit trail panicked, and continues"
                );
            }
        })?;
        Ok(Self(Arc::new(Desk {
            orders: Mutex::new(Some(orders)),
            thread: Mutex::new(Some(thread)),
        })))
    }

    /// Keeps an entry. `now`: milliseconds since 1970, from which it gets its time.
    pub(super) fn keep(&self, now: u64, entry: AuditEntry) {
        // The log has it in any case.
        let _ = self.0.order(Order::Keep(now, Box::new(entry)));
    }

    /// The newest entries of those that are wanted, the newest first.
    pub(super) async fn tell(&self, wanted: Wanted) -> Result<Vec<AuditEntry>, Failure> {
        let (answer, told) = oneshot::channel();
        if !self.0.order(Order::Tell(wanted, answer)) {
            let text = "the audit trail is busy";
            let busy = Failure::new(FailureKind::Overloaded, text);
            return Err(busy.retry_after(Duration::from_secs(1)));
        }
        let failed = |reason: &dyn fmt::Display| {
            let text = format!("the audit trail cannot be read: {reason}");
            Failure::new(FailureKind::Internal, text)
        };
        let told = told.await.map_err(|_| failed(&"the node ends"))?;
        told.map_err(|error| failed(&error))
    }
}

impl Desk {
    /// False if too much waits.
    fn order(&self, order: Order) -> bool {
        // Every use leaves it whole.
        let orders = self.orders.lock();
        let sent = orders.as_ref().map(|orders| orders.try_send(order));
        matches!(sent, Some(Ok(())))
    }
}

impl Drop for Desk {
    /// What was to be kept is in the files before the process ends.
    fn drop(&mut self) {
        let orders = self.orders.get_mut();
        *orders = None;
        let thread = self.thread.get_mut();
        let thread = thread.take();
        if let Some(Err(_)) = thread.map(JoinHandle::join) {
            warn!("the thread of the audit trail panicked");
        }
    }
}

impl fmt::Debug for AuditTrail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuditTrail(..)")
    }
}

/// The thread.
struct Clerk {
    deeds: Record,
    refusals: Record,
    /// The time of the last entry.
    last_ms: u64,
    /// The last entry could not be written.
    fails: bool,
}

impl Clerk {
    fn work(&mut self, orders: &Receiver<Order>) {
        for order in orders {
            match order {
                Order::Keep(now, mut entry) => {
                    self.last_ms = now.max(self.last_ms + 1);
                    entry.time = date(self.last_ms);
                    let kept = self.keep(&entry);
                    if let (Err(error), false) = (&kept, self.fails) {
                        warn!(%error, "the audit trail cannot be written: the log alone has what is done");
                    }
                    self.fails = kept.is_err();
                }
                // Who is gone wants no answer.
                Order::Tell(wanted, answer) => drop(answer.send(self.tell(&wanted))),
            }
        }
    }

    fn keep(&mut self, entry: &AuditEntry) -> io::Result<()> {
        let record = if entry.outcome.is_some() {
            &mut self.deeds
        } else {
            &mut self.refusals
        };
        let mut line = serde_json::to_vec(entry)?;
        line.push(b'\n');
        record.add(&line)
    }

    fn tell(&self, wanted: &Wanted) -> io::Result<Vec<AuditEntry>> {
        let mut entries = Vec::from(self.deeds.newest(wanted)?);
        entries.extend(self.refusals.newest(wanted)?);
        entries.sort_unstable_by(|one, other| other.time.cmp(&one.time));
        entries.truncate(wanted.count);
        Ok(entries)
    }
}

/// Two files: one that grows, and the one before it.
struct Record {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl Record {
    fn open(path: PathBuf) -> io::Result<Self> {
        let mut file = append(&path)?;
        let mut bytes = file.seek(SeekFrom::End(0))?;
        if bytes > 0 {
            file.seek(SeekFrom::End(-1))?;
            let mut last = [0];
            file.read_exact(&mut last)?;
            if last != *b"\n" {
                // A line that was cut off must not spoil the next one.
                file.write_all(b"\n")?;
                bytes += 1;
            }
        }
        Ok(Self { path, file, bytes })
    }

    fn former(&self) -> PathBuf {
        self.path.with_extension("former")
    }

    fn add(&mut self, line: &[u8]) -> io::Result<()> {
        if self.bytes >= FILE_BYTES_MAX {
            fs::rename(&self.path, self.former())?;
            self.file = append(&self.path)?;
            self.bytes = 0;
        }
        self.file.write_all(line)?;
        self.bytes += line.len() as u64;
        Ok(())
    }

    /// The newest ones of those that are wanted, as many as may be, the oldest first.
    fn newest(&self, wanted: &Wanted) -> io::Result<VecDeque<AuditEntry>> {
        let (since, until) = (date(wanted.since), date(wanted.until));
        let mut found = VecDeque::new();
        for path in [&self.former(), &self.path] {
            let text = match fs::read(path) {
                Ok(text) => text,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            // One that was cut off is none.
            let lines = text.split(|byte| *byte == b'\n');
            let entries = lines.filter_map(|line| serde_json::from_slice::<AuditEntry>(line).ok());
            // Times are as long as each other: their texts have the same order.
            let entries = entries.filter(|entry| since <= entry.time && entry.time < until);
            for entry in entries.filter(|entry| entry.is_of(wanted.database.as_deref())) {
                if found.len() == wanted.count {
                    found.pop_front();
                }
                found.push_back(entry);
            }
        }
        Ok(found)
    }
}

impl AuditEntry {
    /// Whether it says something of the database that goes by this name or UUID.
    fn is_of(&self, database: Option<&str>) -> bool {
        let Some(wanted) = database else { return true };
        let names = [&self.object, &self.source];
        names.into_iter().flatten().any(|name| name == wanted)
            || self.database.is_some_and(|id| id.to_string() == wanted)
    }
}

fn append(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).append(true).create(true).mode(0o600);
    options.open(path)
}

/// In RFC 3339, always of the same length.
fn date(ms: u64) -> String {
    /// The last one that has four digits for its year.
    const LAST_MS: u64 = 253_402_300_799_999;
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(ms.min(LAST_MS));
    humantime::format_rfc3339_millis(time).to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn entry(object: &str, outcome: Option<&str>) -> AuditEntry {
        AuditEntry {
            action: "delete".to_owned(),
            object: Some(object.to_owned()),
            outcome: outcome.map(str::to_owned),
            ..AuditEntry::default()
        }
    }

    async fn objects(trail: &AuditTrail, wanted: Wanted) -> Vec<String> {
        let entries = trail.tell(wanted).await.unwrap().into_iter();
        entries.map(|entry| entry.object.unwrap()).collect()
    }

    const ALL: Wanted = Wanted {
        since: 0,
        until: u64::MAX,
        database: None,
        count: 3,
    };

    #[tokio::test]
    async fn newest_entries_are_told_also_after_a_restart_and_a_cut_line() {
        let home = tempfile::tempdir().unwrap();
        let trail = AuditTrail::open(home.path()).unwrap();
        trail.keep(1000, entry("a", Some("done")));
        trail.keep(1000, entry("b", None));
        trail.keep(5000, entry("c", Some("done")));
        trail.keep(6000, entry("d", Some("done")));
        assert_eq!(objects(&trail, ALL).await, ["d", "c", "b"]);
        let early = Wanted { until: 5000, ..ALL };
        assert_eq!(objects(&trail, early).await, ["b", "a"]);
        let of_one = Wanted {
            database: Some("c".to_owned()),
            ..ALL
        };
        assert_eq!(objects(&trail, of_one).await, ["c"]);

        drop(trail);
        let path = home.path().join(DEEDS);
        let mut text = fs::read(&path).unwrap();
        text.truncate(text.len() - 5);
        fs::write(&path, text).unwrap();
        let trail = AuditTrail::open(home.path()).unwrap();
        trail.keep(7000, entry("e", Some("done")));
        assert_eq!(objects(&trail, ALL).await, ["e", "c", "b"]);
    }

    #[tokio::test]
    async fn files_are_bounded_and_refusals_push_out_no_deed() {
        let home = tempfile::tempdir().unwrap();
        let mut clerk = Clerk {
            deeds: Record::open(home.path().join(DEEDS)).unwrap(),
            refusals: Record::open(home.path().join(REFUSALS)).unwrap(),
            last_ms: 0,
            fails: false,
        };
        let keep = |clerk: &mut Clerk, number: u64, entry| {
            let time = date(number);
            clerk.keep(&AuditEntry { time, ..entry }).unwrap();
        };
        keep(&mut clerk, 0, entry("deed", Some("done")));
        let long = "x".repeat(64 << 10);
        for number in 1..=200 {
            keep(&mut clerk, number, entry(&long, None));
        }
        let files = fs::read_dir(home.path()).unwrap();
        let bytes = files.map(|file| file.unwrap().metadata().unwrap().len());
        let bytes: u64 = bytes.sum();
        assert!(bytes <= 2 * (FILE_BYTES_MAX + (65 << 10)), "{bytes}");
        let all = Wanted { count: 1000, ..ALL };
        let told = clerk.tell(&all).unwrap();
        assert_eq!(told[0].time, date(200));
        assert!(told.len() >= 64, "{}", told.len());
        assert_eq!(told.last().unwrap().object.as_deref(), Some("deed"));
    }
}
