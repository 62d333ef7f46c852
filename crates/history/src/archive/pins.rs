//! States that are not removed, whatever their age: a branch that lacks its content begins with them.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::{DatabaseId, Position, Seq};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::Databases;

/// How long a state is spared for a branch that the catalogue does not list yet: longer than a request may take.
const ASKED_FOR: Duration = Duration::from_secs(600);
/// Such states at most. Beyond that the oldest request is forgotten, which so many others have overtaken.
const ASKED_MAX: usize = 65_536;
/// Longest wait for the catalogue after a start.
const CATALOGUE_WAIT: Duration = Duration::from_secs(60);

/// See the module.
#[derive(Debug, Default)]
pub struct RetentionPins {
    /// For branches that are about to be made, each until when. The oldest first.
    asked: Mutex<VecDeque<(Origin, Instant)>>,
    /// The branches that the catalogue lists. `None`: it was not read yet.
    listed: watch::Sender<Option<Vec<(DatabaseId, Origin)>>>,
}

impl RetentionPins {
    /// A branch of this state is about to be made.
    pub fn request(&self, origin: Origin) {
        let mut asked = self.asked();
        if asked.len() == ASKED_MAX {
            asked.pop_front();
        }
        asked.push_back((origin, Instant::now() + ASKED_FOR));
    }

    /// Takes note of the branches in a newer catalogue.
    pub fn set_branches(&self, branches: Vec<(DatabaseId, Origin)>) {
        self.listed.send_replace(Some(branches));
    }

    /// Waits a while for the catalogue to be read. Until then nothing may be removed.
    pub(super) async fn are_known(&self) -> bool {
        let mut listed = self.listed.subscribe();
        let known = timeout(CATALOGUE_WAIT, listed.wait_for(Option::is_some));
        known.await.is_ok()
    }

    /// The oldest state of a database that is spared now.
    pub(super) fn oldest(
        &self,
        database: DatabaseId,
        databases: &dyn Databases,
    ) -> Option<Position> {
        let (asked, listed) = (self.asked(), self.listed.borrow());
        let asked = asked.iter().map(|(origin, _)| origin);
        let asked = asked.filter(|origin| origin.database == database);
        let is_empty = |branch| {
            databases
                .position(branch)
                .is_none_or(|at| at.seq == Seq::ZERO)
        };
        let listed = listed.iter().flatten();
        let listed =
            listed.filter(|(branch, origin)| origin.database == database && is_empty(*branch));
        let all = asked.chain(listed.map(|(_, origin)| origin));
        all.map(|origin| origin.position).min_by(Position::age)
    }

    /// As if the time had passed in which branches were expected.
    pub fn forget_requests(&self) {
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
