//! The disk's baseline: a closed loop of writers whose records are as long as the log's for an update. They are written over old
//! bytes and made durable in groups, by the log's rules (`docs/internals/decisions/0004-log-flush.md`), and nothing else is done.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tokio::sync::oneshot;

use crate::load::Round;

/// Size at which the log closes a segment.
const SEGMENT_BYTES: u64 = 64 << 20;
/// The log pauses after a flush of several entries that took at least this long.
const LINGER_FROM: Duration = Duration::from_micros(400);
/// The pause is the flush's duration divided by this.
const LINGER_SHARE: u32 = 8;
/// The longest pause after a flush.
const LINGER_MAX: Duration = Duration::from_micros(250);

/// Notifies a writer when its record is durable.
type Waiter = oneshot::Sender<()>;

/// Appends records of `bytes` to a file in `directory` by `writers` at a time, for `duration`.
pub(crate) async fn run(
    directory: PathBuf,
    bytes: usize,
    writers: u64,
    duration: Duration,
) -> anyhow::Result<Round> {
    let segment = Segment::open(&directory)?;
    let start = Instant::now();
    let (queue, queued) = channel();
    let flusher: JoinHandle<anyhow::Result<()>> =
        std::thread::spawn(move || flush(segment, bytes, &queued));
    let tasks: Vec<_> = (0..writers)
        .map(|_| tokio::spawn(one(queue.clone(), start + duration)))
        .collect();
    drop(queue);
    let mut micros = Histogram::new(3)?;
    for task in tasks {
        micros.add(task.await??)?;
    }
    let elapsed = start.elapsed();
    let flushed = tokio::task::spawn_blocking(|| flusher.join()).await?;
    flushed.expect("the flushing thread does not panic")?;
    Ok(Round {
        requests: micros.len(),
        elapsed,
        micros,
    })
}

async fn one(queue: Sender<Waiter>, until: Instant) -> anyhow::Result<Histogram<u64>> {
    let mut micros = Histogram::new(3)?;
    while Instant::now() < until {
        let (waiter, durable) = oneshot::channel();
        let sent = Instant::now();
        queue.send(waiter)?;
        durable.await?;
        micros.record(u64::try_from(sent.elapsed().as_micros())?.max(1))?;
    }
    Ok(micros)
}

/// At most one flush at a time; what is appended meanwhile goes with the next.
fn flush(mut segment: Segment, bytes: usize, queued: &Receiver<Waiter>) -> anyhow::Result<()> {
    let mut group = Vec::new();
    while let Ok(first) = queued.recv() {
        let begun = Instant::now();
        let waiters: Vec<Waiter> = std::iter::once(first).chain(queued.try_iter()).collect();
        group.resize(group.len().max(bytes * waiters.len()), 0xa5);
        segment.append(&group[..bytes * waiters.len()])?;
        let (count, took) = (waiters.len(), begun.elapsed());
        for waiter in waiters {
            let _ = waiter.send(()); // its round may be over
        }
        if count > 1 && took >= LINGER_FROM {
            #[allow(clippy::disallowed_methods)] // the log lingers as long
            std::thread::sleep((took / LINGER_SHARE).min(LINGER_MAX));
        }
    }
    Ok(())
}

/// A file that is written from its start again and again.
pub(crate) struct Segment {
    file: File,
    used: u64,
}

impl Segment {
    pub(crate) fn open(directory: &Path) -> anyhow::Result<Self> {
        let path = directory.join("appended");
        if !path.exists() {
            std::fs::write(&path, vec![0x5a; usize::try_from(SEGMENT_BYTES)?])?;
        }
        let file = File::options().write(true).open(path)?;
        file.sync_all()?;
        Ok(Self { file, used: 0 })
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        if self.used + bytes.len() as u64 > SEGMENT_BYTES {
            self.used = 0;
        }
        self.file.write_all_at(bytes, self.used)?;
        self.file.sync_data()?;
        self.used += bytes.len() as u64;
        Ok(())
    }
}
