//! Tracks import or export jobs, with their progress messages and results. A database runs at most one job at a time.
//!
//! A client identifies its job by the bookmark at which the job began, and a random number. The bookmark alone would not do: after a
//! restart or a change of leader, a poll could get the result of another job that began in the same state.
//!
//! A result is kept for up to [`RESULT_TTL`]. After the first fetch it stays for [`REFETCH_TTL`], in case the response was lost.

use std::collections::HashMap;
use std::time::Duration;

use tidemark_gateway::access::Owner;
use tidemark_host::BootInstant;
use tidemark_protocol::env::Random;
use tidemark_protocol::{Bookmark, DatabaseId};

/// How long an unfetched result is kept.
pub(crate) const RESULT_TTL: Duration = Duration::from_secs(600);
/// How long a result can be fetched again: as long as a client may wait for an answer that was lost.
pub(crate) const REFETCH_TTL: Duration = Duration::from_secs(30);
/// The number of unread messages that a job keeps. The oldest are dropped.
const UNREAD_MAX: usize = 100;
/// The number of results that are kept for one database. The oldest are dropped.
const RESULTS_MAX: usize = 16;

/// The jobs of one kind. `K` identifies what a job works on, and `R` is its result.
#[derive(Debug)]
pub(crate) struct Jobs<K, R> {
    /// Each database's jobs, oldest first.
    of: HashMap<DatabaseId, Vec<Job<K, R>>>,
    begun: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct JobId {
    database: DatabaseId,
    number: u64,
}

/// Another job of this database runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Busy;

#[derive(Debug)]
struct Job<K, R> {
    number: u64,
    key: K,
    at: String,
    unread: Vec<String>,
    polled: BootInstant,
    /// Identifies the rights of the token that began the job, if that has rules for tables.
    table_tag: Option<Owner>,
    end: Option<End<R>>,
}

#[derive(Debug)]
struct End<R> {
    outcome: Result<R, String>,
    ended: BootInstant,
    /// The time when a client first fetched the result.
    fetched: Option<BootInstant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    Running,
    /// The job succeeded, and no client has fetched the result.
    Done,
    /// The job failed, or a client has fetched the result.
    Over,
}

/// What a poll returns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct JobStatus<R> {
    /// The name by which a client polls the job.
    pub(crate) at: String,
    /// The messages since the last poll.
    pub(crate) messages: Vec<String>,
    /// The result, or why the job failed. It is `None` while the job runs.
    pub(crate) end: Option<Result<R, String>>,
}

impl<K, R> Default for Jobs<K, R> {
    fn default() -> Self {
        Self {
            of: HashMap::new(),
            begun: 0,
        }
    }
}

impl<K, R> Job<K, R> {
    fn is_known(&self, now: BootInstant) -> bool {
        self.end.as_ref().is_none_or(|end| {
            let repeated = end
                .fetched
                .is_none_or(|fetched| now < fetched + REFETCH_TTL);
            now < end.ended + RESULT_TTL && repeated
        })
    }

    fn stage(&self) -> Stage {
        match &self.end {
            None => Stage::Running,
            Some(end) if end.outcome.is_ok() && end.fetched.is_none() => Stage::Done,
            Some(_) => Stage::Over,
        }
    }
}

impl<K: PartialEq, R: Clone> Jobs<K, R> {
    /// Begins a job at the state `at`.
    pub(crate) fn begin(
        &mut self,
        database: DatabaseId,
        key: K,
        at: Bookmark,
        random: &dyn Random,
        now: BootInstant,
    ) -> Result<JobId, Busy> {
        if self.is_running(database) {
            return Err(Busy);
        }
        self.of.retain(|_, jobs| {
            jobs.retain(|job| job.is_known(now));
            !jobs.is_empty()
        });
        self.begun += 1;
        let number = self.begun;
        let jobs = self.of.entry(database).or_default();
        if jobs.len() == RESULTS_MAX {
            jobs.remove(0);
        }
        jobs.push(Job {
            number,
            key,
            at: at.job_name(random),
            unread: Vec::new(),
            polled: now,
            table_tag: None,
            end: None,
        });
        Ok(JobId { database, number })
    }

    pub(crate) fn set_table_tag(&mut self, id: JobId, tag: Option<Owner>) {
        if let Some(job) = self.get(id) {
            job.table_tag = tag;
        }
    }

    /// Whether a token may see a job. One that is limited to tables sees only those of tokens with the same rights.
    pub(crate) fn is_open_to(&mut self, id: JobId, tag: Option<Owner>) -> bool {
        tag.is_none() || self.get(id).is_some_and(|it| it.table_tag == tag)
    }

    /// Whether any job of the database runs.
    pub(crate) fn is_running(&self, database: DatabaseId) -> bool {
        let mut jobs = self.of.get(&database).into_iter().flatten();
        jobs.any(|job| job.end.is_none())
    }

    /// Whether this job runs.
    pub(crate) fn runs(&self, id: JobId) -> bool {
        let mut jobs = self.of.get(&id.database).into_iter().flatten();
        jobs.any(|job| job.number == id.number && job.end.is_none())
    }

    /// Returns the newest job with this key.
    pub(crate) fn find_by_key(
        &self,
        database: DatabaseId,
        key: &K,
        now: BootInstant,
    ) -> Option<(JobId, Stage)> {
        let jobs = self.of.get(&database)?.iter().rev();
        let mut jobs = jobs.filter(|job| job.key == *key && job.is_known(now));
        jobs.next().map(|job| {
            let number = job.number;
            (JobId { database, number }, job.stage())
        })
    }

    /// Returns the job for which a client was given this name.
    pub(crate) fn named(&self, database: DatabaseId, at: &str, now: BootInstant) -> Option<JobId> {
        let mut jobs = self.of.get(&database)?.iter();
        let job = jobs.find(|job| job.at == at && job.is_known(now))?;
        let number = job.number;
        Some(JobId { database, number })
    }

    pub(crate) fn add_message(&mut self, id: JobId, message: impl Into<String>) {
        if let Some(job) = self.get(id) {
            if job.unread.len() == UNREAD_MAX {
                job.unread.remove(0);
            }
            job.unread.push(message.into());
        }
    }

    /// Ends a job, unless it has ended already.
    pub(crate) fn end(&mut self, id: JobId, outcome: Result<R, String>, now: BootInstant) {
        if let Some(job) = self.get(id).filter(|job| job.end.is_none()) {
            job.end = Some(End {
                outcome,
                ended: now,
                fetched: None,
            });
        }
    }

    /// Whether no client has polled the job for this long.
    pub(crate) fn is_unpolled(&mut self, id: JobId, since: Duration, now: BootInstant) -> bool {
        self.get(id).is_none_or(|job| job.polled + since < now)
    }

    /// Returns the status of a job. Once it has ended, every poll gets the same messages.
    pub(crate) fn poll(&mut self, id: JobId, now: BootInstant) -> Option<JobStatus<R>> {
        let job = self.get(id).filter(|job| job.is_known(now))?;
        job.polled = now;
        let at = job.at.clone();
        let (messages, end) = match &mut job.end {
            None => (std::mem::take(&mut job.unread), None),
            Some(end) => {
                end.fetched.get_or_insert(now);
                (job.unread.clone(), Some(end.outcome.clone()))
            }
        };
        Some(JobStatus { at, messages, end })
    }

    fn get(&mut self, id: JobId) -> Option<&mut Job<K, R>> {
        let mut jobs = self.of.get_mut(&id.database)?.iter_mut();
        jobs.find(|job| job.number == id.number)
    }
}
