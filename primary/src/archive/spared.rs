//! States that are not removed, whatever their age: a branch that lacks its content begins with them.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::{Catalogue, DatabaseId, Position};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::databases::Databases;

/// How long a state is spared for a branch that the catalogue does not list yet: longer than a request may take.
const ASKED_FOR: Duration = Duration::from_secs(600);
/// Such states at most. Beyond that the oldest request is forgotten, which so many others have overtaken.
const ASKED_MAX: usize = 65_536;
/// Longest wait for the catalogue after a start.
const CATALOGUE_WAIT: Duration = Duration::from_secs(60);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Spared {
    /// For branches that are about to be made, each until when. The oldest first.
    asked: Mutex<VecDeque<(Origin, Instant)>>,
    /// The branches that the catalogue lists. `None`: it was not read yet.
    listed: watch::Sender<Option<Vec<(DatabaseId, Origin)>>>,
}

impl Spared {
    /// A branch of this state is about to be made.
    pub(crate) fn ask(&self, origin: Origin) {
        let mut asked = self.asked();
        if asked.len() == ASKED_MAX {
            asked.pop_front();
        }
        asked.push_back((origin, Instant::now() + ASKED_FOR));
    }

    /// Takes note of the branches in a newer catalogue.
    pub(crate) fn follow(&self, catalogue: &Catalogue) {
        self.listed
            .send_replace(Some(catalogue.origins().collect()));
    }

    /// Waits a while for the catalogue to be read. Until then nothing may be removed.
    pub(super) async fn are_known(&self) -> bool {
        let mut listed = self.listed.subscribe();
        let known = timeout(CATALOGUE_WAIT, listed.wait_for(Option::is_some));
        known.await.is_ok()
    }

    /// The oldest state of a database that is spared now.
    pub(super) fn oldest(&self, database: DatabaseId, databases: &Databases) -> Option<Position> {
        let (asked, listed) = (self.asked(), self.listed.borrow());
        let asked = asked.iter().map(|(origin, _)| origin);
        let asked = asked.filter(|origin| origin.database == database);
        let listed = listed.iter().flatten();
        let listed = listed
            .filter(|(branch, origin)| origin.database == database && databases.is_empty(*branch));
        let all = asked.chain(listed.map(|(_, origin)| origin));
        all.map(|origin| origin.position).min_by(Position::age)
    }

    /// As if the time had passed in which branches were expected.
    #[cfg(test)]
    pub(crate) fn forget_asked(&self) {
        self.asked().clear();
    }

    /// Those whose time has not passed.
    fn asked(&self) -> MutexGuard<'_, VecDeque<(Origin, Instant)>> {
        let mut asked = self.asked.lock();
        let now = Instant::now();
        let over = asked.partition_point(|(_, until)| *until <= now);
        asked.drain(..over);
        asked
    }
}
