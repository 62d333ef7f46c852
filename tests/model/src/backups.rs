//! Restores backups as if their voter had just been lost, and compares them with the time that they claim.

use std::cell::RefCell;
use std::rc::Rc;

use tokio::time::sleep;

use crate::database::Database;
use crate::judge::Image;
use crate::random::Random;
use crate::run::Run;
use crate::{Violation, ensure};

/// A claim is by the voter's own clock, which may be ahead of the clients' by a step of the simulation.
const CLOCK_ERROR_MS: u64 = 10;

pub(crate) struct Backups<'a> {
    run: &'a Run<'a>,
    random: Random,
    /// These are judged in the end, because a backup may have a write whose client is still waiting.
    restored: RefCell<Vec<RestoredFile>>,
}

struct RestoredFile {
    database: Rc<Database>,
    /// Which backup was restored, and when.
    origin: String,
    claimed_ms: Option<u64>,
    image: Image,
}

impl<'a> Backups<'a> {
    pub(crate) fn new(run: &'a Run<'a>, seed: u64) -> Self {
        Self {
            run,
            random: Random::new(seed),
            restored: RefCell::default(),
        }
    }

    /// Restores a backup every few seconds until the faults are over, and often that of the last fault's victim.
    pub(crate) async fn keep_restoring(&self) -> Result<(), Violation> {
        while self.run.cluster.has_backups() && !self.run.is_over.get() {
            sleep(self.random.millis(500..4000)).await;
            self.restore(self.run.victim.get().filter(|_| self.random.one_in(2)))
                .await?;
        }
        Ok(())
    }

    /// Restores the databases of a cell from the backup of `node`, or of any voter if that is none.
    async fn restore(&self, node: Option<usize>) -> Result<(), Violation> {
        let (run, nodes) = (self.run, self.run.cluster.nodes());
        let voters = Vec::from_iter((0..nodes.len()).filter(|it| nodes[*it].voter.is_some()));
        let voter = node
            .filter(|it| voters.contains(it))
            .unwrap_or_else(|| self.random.pick(&voters));
        // A cell's backup has a database only for its time in that cell.
        let is_here =
            |it: &Database| Some(it.cell.get()) == nodes[voter].cell() && !it.may_have_moved.get();
        let mut databases = run.databases.borrow().clone();
        databases.retain(|it| is_here(it) && !it.is_gone.get());
        if databases.is_empty() {
            return Ok(());
        }
        let uuids = Vec::from_iter(databases.iter().map(|it| it.uuid.clone()));
        let now_ms = run.cluster.unix_ms();
        let mut restored = run.cluster.restore_backup(voter, &uuids).await?;
        let age_ms = restored.claimed_ms.map(|it| now_ms.saturating_sub(it));
        let origin = format!(
            "at {:.2} s, the backup of {}, said to lack at most {age_ms:?} ms,",
            run.journal.seconds(),
            nodes[voter].name
        );

        for database in databases {
            match restored.files.remove(&database.uuid) {
                Some(Ok(file)) => self.restored.borrow_mut().push(RestoredFile {
                    database,
                    origin: origin.clone(),
                    claimed_ms: restored.claimed_ms.filter(|_| run.cluster.keeps_time()),
                    image: Image::of_file(file),
                }),
                // The operator is told that the backup lacks something, so it claims nothing.
                Some(Err(_)) | None => run.journal.count("databases that a recovery refused"),
            }
        }
        Ok(())
    }

    /// Fails unless each restored file has a state of its database, with all that was acknowledged before the claimed time.
    pub(crate) fn check(&self) -> Result<(), (String, Violation)> {
        let restored = self.restored.borrow();
        restored.iter().try_for_each(|it| {
            self.check_file(it)
                .map_err(|violation| (it.database.name.clone(), violation))
        })
    }

    fn check_file(&self, file: &RestoredFile) -> Result<(), Violation> {
        let RestoredFile {
            database,
            origin,
            claimed_ms,
            image,
            ..
        } = file;
        let (states, name) = (database.states_from(0), &database.name);
        let due = states
            .iter()
            .rposition(|it| Some(it.answered_ms + CLOCK_ERROR_MS) < *claimed_ms);
        let has = |at: &usize| self.run.judge.compare(image, &states[*at].image).is_ok();
        if (due.unwrap_or_default()..states.len()).any(|at| has(&at)) {
            let event = if due.is_some() {
                "with a date"
            } else {
                "without a date"
            };
            self.run
                .journal
                .count(&format!("databases restored from a backup {event}"));
            return Ok(());
        }
        // A database's entry in the catalogue may reach the backup before its first state does.
        let is_empty = self.run.judge.compare(image, &Image::default()).is_ok();
        let Some(due) = due else {
            ensure!(is_empty, "{origin} has a state that {name} has never had");
            return Ok(());
        };
        let found = (0..due).rfind(has).map(|at| states[at].seq());
        Err(format!(
            "{origin} claims too much: {name} has state {found:?}, but {} had been acknowledged by then",
            states[due].seq()
        ))
    }
}
