//! Query statistics for D1's analytics, by database, hour and query text.
//!
//! A node counts only the requests that it executed, not those that it forwarded or answered from a stored response. Queries are
//! grouped by their SQL with the literals removed ([`text`]), and a batch is one query. If an hour has too many distinct queries, the
//! cheapest count only in its totals. The counters stay in memory for 31 days, or less if they exceed their memory pool.
//!
//! This code runs for every query. So normalized SQL is cached by hash, and each database has its own lock for each hour.

mod query_run;
pub mod report;
mod text;
mod totals;

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, Hash, Hasher};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use foldhash::fast::RandomState;
use parking_lot::{Mutex, RwLock};
use tidemark_host::budget::{Holder, Pool, Reservation};
use tidemark_protocol::render::Tally;
use tidemark_protocol::{DatabaseId, Failure, Statement};

pub use self::query_run::QueryRun;
pub use self::text::is_cut;
pub(crate) use self::text::without_literals;
pub use self::totals::{HourStats, QueryStats};

const HOURS_MAX: u64 = 31 * 24;
/// Latency histograms are kept for this many hours.
const DISTRIBUTIONS_HOURS_MAX: u64 = 25;
/// The maximum number of latency histograms, over all databases and hours. Each takes about two kilobytes.
const DISTRIBUTIONS_MAX: usize = 4096;
/// The maximum number of distinct queries tracked per database and hour.
const QUERIES_PER_HOUR_MAX: usize = 250;
/// In an hour that has that many, a run of at least this length may take the place of a cheaper query.
const REPLACING_RUN_MIN: Duration = Duration::from_millis(1);
/// The approximate memory of one query's counters (without its text), and of one hour's.
const STATS_BYTES: usize = 200;
const HOUR_BYTES: usize = 256;
/// The cache of query texts is cleared at this many entries. Each takes at most two kilobytes.
const TEXTS_CACHED_MAX: usize = 4096;

/// Hours since 1970.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Hour(pub u64);

impl Hour {
    /// Returns the hour that contains this moment.
    pub fn of(unix_ms: u64) -> Self {
        Self(unix_ms / 3_600_000)
    }
}

/// The query statistics of one node.
#[derive(Debug)]
pub struct Statistics {
    /// Caches the text of each query by the hash of its original SQL.
    known: RwLock<HashMap<u64, Arc<str>, RandomState>>,
    counts: RwLock<Counts>,
    /// Limits the memory of the counters and query texts. A text is charged once for each hour in which it occurs.
    pool: Pool,
}

#[derive(Debug, Default)]
struct Counts {
    /// Ordered by hour, so that the oldest entry is evicted first.
    hours: BTreeMap<(Hour, DatabaseId), Mutex<HourOfDatabase>>,
    newest: Option<Hour>,
    /// The number of latency histograms in `hours`.
    distributions: AtomicUsize,
}

#[derive(Debug)]
struct HourOfDatabase {
    total: HourStats,
    queries: HashMap<Arc<str>, QueryStats, RandomState>,
    bytes: Reservation,
}

/// The statistics of one query on one database, summed over several hours.
#[derive(Clone, PartialEq, Debug)]
pub struct Query {
    pub text: Arc<str>,
    pub database: DatabaseId,
    pub stats: QueryStats,
}

/// One execution of a query.
#[derive(Clone, Copy, Debug)]
pub struct Run<'r> {
    /// The text from [`Statistics::identify`].
    pub text: &'r Arc<str>,
    /// The named statement that was called, if any.
    pub name: Option<&'r str>,
    pub tally: Tally,
    pub answer_bytes: usize,
    pub failure: Option<&'r Failure>,
}

impl Statistics {
    pub fn new(pool: Pool) -> Self {
        let (known, counts) = Default::default();
        Self {
            known,
            counts,
            pool,
        }
    }

    /// Returns the statements' SQL without literals. Call it before they run, because the node consumes them.
    pub fn identify(&self, statements: &[Statement]) -> Arc<str> {
        let known = self.known.read();
        let hash = hash(statements, known.hasher());
        if let Some(query) = known.get(&hash) {
            return Arc::clone(query);
        }
        drop(known);
        let query: Arc<str> = text::without_literals(statements).into();
        let mut known = self.known.write();
        if known.len() >= TEXTS_CACHED_MAX {
            known.clear();
        }
        known.insert(hash, Arc::clone(&query));
        query
    }

    /// Counts a run in the hour that contains `unix_ms`.
    pub fn count(&self, database: DatabaseId, run: &Run<'_>, unix_ms: u64) {
        // A replayed answer to a retry ran no statements.
        let has_run = run.tally.statements > 0;
        if !run.failure.map_or(has_run, query_run::is_fault_of_query) {
            return;
        }
        let hour = Hour::of(unix_ms);
        let counted = {
            let counts = self.counts.read();
            let of_hour = counts.of(hour, database);
            of_hour.map(|of| counts.add(&mut of.lock(), run))
        };
        let has_grown = counted.unwrap_or_else(|| {
            let mut counts = self.counts.write();
            counts.advance(hour);
            counts.hours.entry((hour, database)).or_insert_with(|| {
                Mutex::new(HourOfDatabase {
                    total: HourStats::default(),
                    queries: HashMap::default(),
                    bytes: self.pool.reserve_anyway(Holder::NODE, HOUR_BYTES),
                })
            });
            let of_hour = &counts.hours[&(hour, database)];
            counts.add(&mut of_hour.lock(), run)
        });
        if has_grown && self.pool.used() > self.pool.size() {
            let mut counts = self.counts.write();
            // Evict more than necessary, so that not every new query causes an eviction.
            while self.pool.is_nearly_full() && !counts.hours.is_empty() {
                counts.drop_first();
            }
        }
    }

    /// Returns the hourly totals in this range, for one database or for all.
    pub fn hours(
        &self,
        hours: RangeInclusive<Hour>,
        database: Option<DatabaseId>,
    ) -> Vec<(Hour, DatabaseId, HourStats)> {
        let counts = self.counts.read();
        let found = counts.within(hours, database);
        found
            .map(|(hour, database, of_hour)| (hour, database, of_hour.lock().total.clone()))
            .collect()
    }

    /// Returns the per-query totals over this range, for one database or for all, in no particular order.
    pub fn queries(&self, hours: RangeInclusive<Hour>, database: Option<DatabaseId>) -> Vec<Query> {
        let counts = self.counts.read();
        let mut sums: HashMap<(DatabaseId, Arc<str>), QueryStats> = HashMap::new();
        for (_, database, of_hour) in counts.within(hours, database) {
            for (query, stats) in &of_hour.lock().queries {
                let key = (database, Arc::clone(query));
                sums.entry(key).or_default().merge(stats);
            }
        }
        drop(counts);
        let query = |((database, text), stats)| Query {
            text,
            database,
            stats,
        };
        sums.into_iter().map(query).collect()
    }
}

impl Counts {
    /// Returns a database's counters for this hour, if the hour has begun.
    fn of(&self, hour: Hour, database: DatabaseId) -> Option<&Mutex<HourOfDatabase>> {
        let begun = self.newest.is_some_and(|newest| newest >= hour);
        self.hours.get(&(hour, database)).filter(|_| begun)
    }

    /// Counts a run, and returns whether that took more memory.
    fn add(&self, of_hour: &mut HourOfDatabase, run: &Run<'_>) -> bool {
        let has_room = self.distributions.load(Ordering::Relaxed) < DISTRIBUTIONS_MAX;
        if of_hour
            .total
            .add(&run.tally, run.answer_bytes as u64, has_room)
        {
            self.distributions.fetch_add(1, Ordering::Relaxed);
        }
        let mut grown = 0;
        if let Some(stats) = of_hour.queries.get_mut(run.text) {
            grown = stats.add(run);
        } else if of_hour.make_room(run.tally.duration) {
            let mut stats = QueryStats::default();
            grown = run.text.len() + STATS_BYTES + stats.add(run);
            of_hour.queries.insert(Arc::clone(run.text), stats);
        }
        if grown > 0 {
            of_hour.bytes.grow(grown);
        }
        grown > 0
    }

    fn within(
        &self,
        hours: RangeInclusive<Hour>,
        database: Option<DatabaseId>,
    ) -> impl Iterator<Item = (Hour, DatabaseId, &Mutex<HourOfDatabase>)> {
        self.hours
            .iter()
            .filter(move |((hour, of), _)| {
                hours.contains(hour) && database.is_none_or(|database| database == *of)
            })
            .map(|((hour, database), of_hour)| (*hour, *database, of_hour))
    }

    /// Evicts expired hours and histograms, at the first request of each hour.
    fn advance(&mut self, now: Hour) {
        if self.newest.is_some_and(|newest| newest >= now) {
            return;
        }
        self.newest = Some(now);
        while let Some((hour, _)) = self.hours.keys().next()
            && hour.0 + HOURS_MAX <= now.0
        {
            self.drop_first();
        }
        for ((hour, _), of_hour) in &self.hours {
            if hour.0 + DISTRIBUTIONS_HOURS_MAX <= now.0 && of_hour.lock().total.drop_distribution()
            {
                self.distributions.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }

    fn drop_first(&mut self) {
        if let Some((_, dropped)) = self.hours.pop_first() {
            let mut dropped = dropped.into_inner();
            *self.distributions.get_mut() -= usize::from(dropped.total.drop_distribution());
        }
    }
}

impl HourOfDatabase {
    /// Returns whether a new query that took `duration` has a place. It may get that of the cheapest query.
    fn make_room(&mut self, duration: Duration) -> bool {
        let costs = self
            .queries
            .iter()
            .map(|(text, it)| (it.total_ms, text, &it.names));
        if self.queries.len() >= QUERIES_PER_HOUR_MAX
            && duration >= REPLACING_RUN_MIN
            && let Some((total_ms, text, names)) = costs.min_by(|a, b| a.0.total_cmp(&b.0))
            && total_ms < milliseconds(duration)
        {
            let (text, name_bytes) = (Arc::clone(text), names.concat().len());
            self.bytes.shrink(text.len() + STATS_BYTES + name_bytes);
            self.queries.remove(&text);
        }
        self.queries.len() < QUERIES_PER_HOUR_MAX
    }
}

/// Hashes the part of the statements that determines their normalized query text.
fn hash(statements: &[Statement], state: &RandomState) -> u64 {
    let mut hasher = state.build_hasher();
    statements.len().hash(&mut hasher);
    let mut budget = text::SCANNED_BYTES_MAX;
    for Statement { sql, .. } in statements {
        let scanned = &sql.as_bytes()[..sql.len().min(budget)];
        (sql.len(), scanned).hash(&mut hasher);
        budget -= scanned.len();
        if budget == 0 {
            break;
        }
    }
    hasher.finish()
}

/// Milliseconds with their fraction, as D1 gives durations.
pub fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const BYTES_MAX: usize = 4 << 20;

    fn statement(sql: &str) -> Statement {
        Statement {
            sql: sql.to_owned(),
            params: Vec::new(),
        }
    }

    fn database(n: u128) -> DatabaseId {
        DatabaseId::new(uuid::Uuid::from_u128(n))
    }

    fn tally(rows_read: u64, wrote: bool) -> Tally {
        Tally {
            statements: 1,
            rows_read,
            wrote,
            duration: Duration::from_millis(2),
            ..Tally::default()
        }
    }

    fn run(text: &Arc<str>, tally: Tally) -> Run<'_> {
        Run {
            text,
            name: None,
            tally,
            answer_bytes: 2,
            failure: None,
        }
    }

    #[test]
    fn queries_that_differ_in_literals_are_one() {
        let statistics = Statistics::new(Pool::new(BYTES_MAX));
        for sql in [
            "SELECT * FROM t WHERE a = 1",
            "SELECT * FROM t WHERE a = 22",
        ] {
            let query = statistics.identify(&[statement(sql)]);
            statistics.count(database(1), &run(&query, tally(3, false)), 5 * HOUR_MS);
        }
        let found = statistics.queries(Hour(0)..=Hour(9), None);
        assert_eq!(found.len(), 1);
        assert_eq!(&*found[0].text, "SELECT * FROM t WHERE a = ?");
        assert_eq!((found[0].stats.count, found[0].stats.rows_read), (2, 6));
    }

    #[test]
    fn hours_and_databases_are_told_apart() {
        let statistics = Statistics::new(Pool::new(BYTES_MAX));
        let query = statistics.identify(&[statement("SELECT 1")]);
        statistics.count(database(1), &run(&query, tally(1, false)), HOUR_MS);
        statistics.count(database(1), &run(&query, tally(2, true)), 2 * HOUR_MS);
        statistics.count(database(2), &run(&query, tally(4, false)), 2 * HOUR_MS);
        let reads = |hours, database| -> Vec<u64> {
            let found = statistics.hours(hours, database);
            found.iter().map(|(.., total)| total.rows_read).collect()
        };
        assert_eq!(reads(Hour(0)..=Hour(9), None), [1, 2, 4]);
        assert_eq!(reads(Hour(2)..=Hour(2), Some(database(1))), [2]);
        let (.., total) = statistics
            .hours(Hour(2)..=Hour(2), Some(database(1)))
            .remove(0);
        assert_eq!((total.read_queries, total.write_queries), (0, 1));
        assert!(total.duration_p90().is_some());
    }

    #[test]
    fn a_repeated_answer_counts_nothing() {
        let statistics = Statistics::new(Pool::new(BYTES_MAX));
        let query = statistics.identify(&[statement("SELECT 1")]);
        statistics.count(database(1), &run(&query, Tally::default()), HOUR_MS);
        assert!(statistics.hours(Hour(0)..=Hour(9), None).is_empty());
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let statistics = Statistics::new(Pool::new(BYTES_MAX));
        for n in 0..QUERIES_PER_HOUR_MAX + 10 {
            let query = statistics.identify(&[statement(&format!("SELECT a{n} FROM t"))]);
            statistics.count(database(1), &run(&query, tally(1, false)), HOUR_MS);
        }
        let all = Hour(0)..=Hour(u64::MAX);
        let queries = statistics.queries(all.clone(), None);
        assert_eq!(queries.len(), QUERIES_PER_HOUR_MAX);
        let (.., total) = statistics.hours(all.clone(), None).remove(0);
        assert_eq!(total.read_queries, QUERIES_PER_HOUR_MAX as u64 + 10);

        let query = statistics.identify(&[statement("SELECT 1")]);
        let later = (1 + HOURS_MAX) * HOUR_MS;
        statistics.count(database(1), &run(&query, tally(1, false)), later);
        let kept: Vec<Hour> = statistics.hours(all, None).iter().map(|of| of.0).collect();
        assert_eq!(kept, [Hour(1 + HOURS_MAX)]);
        let mut counts = statistics.counts.write();
        assert_eq!(*counts.distributions.get_mut(), 1);
        let bytes = HOUR_BYTES + STATS_BYTES + "SELECT ?".len();
        assert_eq!(statistics.pool.used(), bytes);
    }

    #[test]
    fn a_slow_query_takes_the_place_of_a_cheap_one() {
        let statistics = Statistics::new(Pool::new(BYTES_MAX));
        for n in 0..QUERIES_PER_HOUR_MAX {
            let query = statistics.identify(&[statement(&format!("SELECT a{n:03}"))]);
            statistics.count(database(1), &run(&query, tally(1, false)), HOUR_MS);
        }
        let bytes = statistics.pool.used();
        let query = statistics.identify(&[statement("SELECT slow")]);
        let late = Failure::new(tidemark_protocol::FailureKind::Deadline, "late");
        let mut slow = run(&query, Tally::default());
        (slow.tally.duration, slow.failure) = (Duration::from_secs(1), Some(&late));
        statistics.count(database(1), &slow, HOUR_MS);
        let queries = statistics.queries(Hour(0)..=Hour(9), None);
        assert_eq!(queries.len(), QUERIES_PER_HOUR_MAX);
        assert!(
            queries
                .iter()
                .any(|it| it.text == query && it.stats.timeouts == 1)
        );
        assert_eq!(statistics.pool.used(), bytes);
    }

    #[test]
    fn the_oldest_hours_make_room() {
        let statistics = Statistics::new(Pool::new(BYTES_MAX));
        let long = "a".repeat(2000);
        for n in 0..BYTES_MAX as u64 / 2000 {
            let query: Arc<str> = format!("{long}{n}").into();
            let hour = n / (QUERIES_PER_HOUR_MAX as u64 - 1);
            statistics.count(database(1), &run(&query, tally(1, false)), hour * HOUR_MS);
        }
        let mut counts = statistics.counts.write();
        let bytes = statistics.pool.used();
        assert!(bytes <= BYTES_MAX, "{bytes}");
        let summed: usize = counts
            .hours
            .values()
            .map(|of| of.lock().bytes.amount())
            .sum();
        assert_eq!(bytes, summed);
        assert!(!counts.hours.contains_key(&(Hour(0), database(1))));
        let distributed = counts
            .hours
            .values()
            .filter(|of| of.lock().total.duration_p90().is_some());
        let distributed = distributed.count();
        assert_eq!(*counts.distributions.get_mut(), distributed);
    }
}
