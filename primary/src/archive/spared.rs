//! Histories of which nothing is removed, whatever its age: a branch that lacks its content begins with one of their states.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tidemark_protocol::{Catalogue, DatabaseId, Seq};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::databases::Databases;

/// How long a history is spared for a branch that the catalogue does not list yet: longer than a request may take.
const ASKED_FOR: Duration = Duration::from_secs(600);
/// Longest wait for the catalogue after a start.
const CATALOGUE_WAIT: Duration = Duration::from_secs(60);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Spared {
    /// For branches that are about to be made: until when.
    asked: Mutex<HashMap<DatabaseId, Instant>>,
    /// `None`: the catalogue was not read yet.
    listed: watch::Sender<Option<Vec<Listed>>>,
}

#[derive(Debug)]
struct Listed {
    branch: DatabaseId,
    history: DatabaseId,
}

impl Spared {
    /// A branch of this database is about to be made.
    pub(crate) fn ask(&self, history: DatabaseId) {
        let now = Instant::now();
        let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        asked.retain(|_, until| *until > now);
        asked.insert(history, now + ASKED_FOR);
    }

    /// Takes note of the branches in a newer catalogue.
    pub(crate) fn follow(&self, catalogue: &Catalogue) {
        let listed = catalogue.origins().map(|(branch, origin)| Listed {
            branch,
            history: origin.database,
        });
        self.listed.send_replace(Some(listed.collect()));
    }

    /// Waits a while for the catalogue to be read. Until then every history is spared.
    pub(super) async fn are_known(&self) {
        let mut listed = self.listed.subscribe();
        // Late or not, `has` decides.
        let _ = timeout(CATALOGUE_WAIT, listed.wait_for(Option::is_some)).await;
    }

    /// Whether this history is spared now.
    pub(super) fn has(&self, history: DatabaseId, databases: &Databases) -> bool {
        let asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        let until = asked.get(&history).copied();
        drop(asked);
        let needs_it = |listed: &Listed| {
            let is_empty = || {
                let position = databases.position(listed.branch);
                position.is_none_or(|at| at.seq == Seq::ZERO)
            };
            listed.history == history && is_empty()
        };
        let listed = self.listed.borrow();
        until.is_some_and(|until| until > Instant::now())
            || listed.as_ref().is_none_or(|all| all.iter().any(needs_it))
    }

    /// As if the time had passed for which branches were expected.
    #[cfg(test)]
    pub(crate) fn forget_asked(&self) {
        let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        asked.clear();
    }
}
