//! Counts the usage of each database at this node, for billing.
//!
//! The node that executes a request counts it, under the region where the client's request arrived. A retry that gets a stored
//! response is not counted. Once a minute, the counts are appended to the day's file ([`files`]), so a crash loses at most a minute.
//! Reports include only saved counts, so a reported total never shrinks.

mod files;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::RandomState;
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use tidemark_host::{DiskPath, Environment, on_thread};
use tidemark_protocol::render::Tally;
use tidemark_protocol::usage::{DatabaseUsage, Usage, UsageOfDay};
use tidemark_protocol::{DatabaseId, NodeId, Region};
use tokio::time::sleep;

pub use self::files::Day;
use self::files::{Files, PARTS};
use crate::config::Identity;

const MINUTE_MS: u64 = 60_000;
/// The counters are sharded, so that requests for different databases seldom contend for a lock.
const SHARDS: usize = 16;
/// The maximum number of regions tracked per database and day.
const REGIONS_MAX: usize = 32;

type Counts = HashMap<DatabaseId, DatabaseUsage, RandomState>;

/// The usage of one node's databases.
pub struct UsageCounter {
    node: NodeId,
    region: Region,
    environment: Environment,
    unsaved: [Mutex<Counts>; SHARDS],
    files: Mutex<Files>,
}

impl UsageCounter {
    pub(crate) fn new(
        folder: DiskPath,
        identity: &Identity,
        environment: &Environment,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: identity.node,
            region: identity.region.clone(),
            environment: environment.clone(),
            unsaved: Default::default(),
            files: Mutex::new(Files::new(folder, Day::of(environment.clock.unix_ms()))),
        })
    }

    /// Counts usage for `entry`, the forwarding region, or else for this node's. `name` looks up the database's name.
    pub fn count(
        &self,
        database: DatabaseId,
        entry: Option<&Region>,
        usage: &Usage,
        name: impl FnOnce() -> String,
    ) {
        let mut counts = self.unsaved[database.tag() as usize % SHARDS].lock();
        let counted = counts.entry(database).or_insert_with(|| DatabaseUsage {
            uuid: database,
            name: name(),
            regions: Vec::with_capacity(1),
        });
        add(counted, entry.unwrap_or(&self.region), usage);
    }

    /// Saves the counts at each whole minute, so also at midnight. It never returns.
    pub(crate) async fn save_each_minute(self: Arc<Self>) {
        loop {
            let now_ms = self.environment.clock.unix_ms();
            sleep(Duration::from_millis(MINUTE_MS - now_ms % MINUTE_MS)).await;
            self.save_or_warn().await;
        }
    }

    pub(crate) async fn save_or_warn(self: &Arc<Self>) {
        if let Err(error) = self.with_files(Self::save).await {
            tracing::warn!(%error, "the usage of databases could not be saved");
        }
    }

    /// Runs `job` on a thread that may block.
    async fn with_files<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Self, &mut Files) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let counter = Arc::clone(self);
        let done = on_thread(&*self.environment.threads, move || {
            job(&counter, &mut counter.files.lock())
        });
        done.await
            .unwrap_or_else(|| Err(io::Error::other("the node is stopping")))
    }

    fn save(&self, files: &mut Files) -> io::Result<()> {
        let take = || {
            let shards = self.unsaved.iter();
            Vec::from_iter(shards.flat_map(|it| std::mem::take(&mut *it.lock()).into_values()))
        };
        files.save(take, Day::of(self.environment.clock.unix_ms()))
    }

    /// Returns the usage of the first day from `since` on that has any. Its list of databases goes on in the stream, which reads each
    /// part when it is reached.
    pub async fn report(
        self: &Arc<Self>,
        since: Option<Day>,
    ) -> io::Result<(
        UsageOfDay,
        impl Stream<Item = io::Result<Vec<DatabaseUsage>>> + Send + use<>,
    )> {
        let begun = self.with_files(move |counter, files| {
            counter.save(files)?;
            let mut days = files.days()?.into_iter().filter(|day| Some(*day) >= since);
            let day = days.next();
            let first = day.map(|it| files.read(it, 0)).transpose()?;
            let usage = UsageOfDay {
                node: counter.node.to_string(),
                day: day.map(|it| it.to_string()),
                next_day: days.next().map(|it| it.to_string()),
                databases: first.unwrap_or_default(),
            };
            Ok((day, usage))
        });
        let (day, usage) = begun.await?;
        let parts =
            Vec::from_iter((1..PARTS).filter_map(|part| Some((Arc::clone(self), day?, part))));
        let later = stream::iter(parts).then(async |(counter, day, part)| {
            counter
                .with_files(move |_, files| files.read(day, part))
                .await
        });
        Ok((usage, later))
    }
}

/// Returns the usage of statements that have run, and whose answer has this many bytes.
pub fn of_answer(tally: &Tally, bytes: usize) -> Usage {
    let mut usage = sent(tally.rows_read, bytes as u64);
    (usage.reads, usage.writes) = (u64::from(!tally.wrote), u64::from(tally.wrote));
    usage.rows_written = tally.rows_written;
    usage.sql_us = tally.duration.as_secs() * 1_000_000 + u64::from(tally.duration.subsec_micros());
    usage
}

/// Returns the usage of a stream or an export: rows and bytes, but no request.
pub fn sent(rows_read: u64, bytes: u64) -> Usage {
    let mut usage = Usage::default();
    (usage.rows_read, usage.bytes_sent) = (rows_read, bytes);
    usage
}

fn add(counted: &mut DatabaseUsage, region: &Region, usage: &Usage) {
    let regions = &mut counted.regions;
    match regions.iter().position(|(known, _)| known == region) {
        Some(place) => regions[place].1.add(usage),
        None if regions.len() >= REGIONS_MAX => regions[0].1.add(usage),
        None => regions.push((region.clone(), *usage)),
    }
}
