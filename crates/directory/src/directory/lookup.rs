//! Finds the cell of a database.
//!
//! The lookup goes to the home cell, whose registry lists all databases. If the response is late, all other cells are queried too,
//! and the owning cell's response ends the wait. Only the home cell, or a cell that it redirects to, can establish that a database
//! does not exist. That result is never cached, because the database may be created a moment later.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_host::budget::Permit;
use tidemark_host::{Backoff, Deadline};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{DatabaseId, Failure};
use tokio::time::{sleep, timeout};

use super::{Directory, PAUSE_MAX, PAUSE_MIN, unreachable};
use crate::cache::Names;
use crate::messages::{Listing, NAMES_PATH, Whereabouts};

/// The delay before a lookup is also sent to the other cells. It allows for a round trip around the world.
const HEDGE_DELAY: Duration = Duration::from_millis(300);
/// Redirects followed without backoff. During a move, two cells redirect to each other while the target elects a leader.
pub const HOPS_UNPAUSED: usize = 6;

impl Directory {
    /// Returns the cell in which a database was last seen.
    pub fn cached(&self, name_or_id: &str) -> Option<CellId> {
        Some(self.cache.lock().get(name_or_id)?.cell)
    }

    /// Returns the name and UUID that a database was last seen with.
    pub fn cached_names(&self, name_or_id: &str) -> Option<Names> {
        self.cache.lock().get(name_or_id)?.names.as_deref().cloned()
    }

    pub fn remember(&self, name_or_id: &str, cell: CellId, names: Option<Names>) {
        self.cache.lock().note(name_or_id, cell, names);
    }

    pub fn forget(&self, name_or_id: &str) {
        self.cache.lock().forget(name_or_id);
    }

    /// Looks up the cell of a database. The result may be stale if the database has moved.
    pub async fn locate(
        &self,
        name_or_id: &str,
        deadline: Deadline,
    ) -> Result<Option<CellId>, Failure> {
        let _permit = self.admit(deadline).await?;
        let path = self.path_of(name_or_id);
        let found = self.ask_hedged(CellId::HOME, &path, deadline).await?;
        Ok(cell_in(&found))
    }

    /// Asks the home in which cell a database was deleted.
    pub async fn locate_deleted(
        &self,
        database: DatabaseId,
        deadline: Deadline,
    ) -> Result<Option<CellId>, Failure> {
        let _permit = self.admit(deadline).await?;
        let path = format!("{NAMES_PATH}/{database}?deleted=true");
        Ok(cell_in(&self.ask(CellId::HOME, &path, deadline).await?))
    }

    /// Returns a database as its cell lists it now.
    pub async fn find(
        &self,
        name_or_id: &str,
        deadline: Deadline,
    ) -> Result<Option<Listing>, Failure> {
        let _permit = self.admit(deadline).await?;
        let path = self.path_of(name_or_id);
        let mut cell = self.cached(name_or_id).unwrap_or(CellId::HOME);
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let (mut asked_home, mut hops) = (false, 0);
        while !deadline.has_passed() {
            asked_home |= cell == CellId::HOME;
            cell = match self.ask_hedged(cell, &path, deadline).await {
                Ok(Whereabouts::Here(listing)) => {
                    self.remember(name_or_id, listing.cell, Some(Names::from(&*listing)));
                    return Ok(Some(*listing));
                }
                Ok(Whereabouts::Elsewhere(next)) if asked_home || hops < HOPS_UNPAUSED => next,
                Ok(Whereabouts::Unknown) if asked_home => {
                    self.forget(name_or_id);
                    return Ok(None);
                }
                Err(failure) if asked_home => return Err(failure),
                Ok(_) | Err(_) => CellId::HOME,
            };
            hops += 1;
            if hops > HOPS_UNPAUSED {
                sleep(backoff.pause().min(deadline.remaining())).await;
            }
        }
        let text = format!("no cell answered for database {name_or_id} in time; try again");
        Err(Failure::unavailable(text))
    }

    /// Builds a lookup path. `cells=true` lets a home cell that lost its disk fail, rather than report "no such database".
    fn path_of(&self, name_or_id: &str) -> String {
        format!("{NAMES_PATH}/{name_or_id}?cells={}", self.has_cells())
    }

    async fn admit(&self, deadline: Deadline) -> Result<Permit, Failure> {
        let permit = deadline.timeout(self.lookups.reserve(1)).await;
        permit.map_err(|_late| {
            let max = self.lookups.size();
            let text = format!("this node is looking up {max} databases, its limit");
            Failure::overloaded(text)
        })
    }

    /// Returns the answer of `first`, or that of another cell which has the database.
    async fn ask_hedged(
        &self,
        first: CellId,
        path: &str,
        deadline: Deadline,
    ) -> Result<Whereabouts, Failure> {
        let mut asked = pin!(self.ask(first, path, deadline));
        let mut others = pin!(self.ask_others(first, path, deadline));
        let mut answer = None;
        if !self.is_leaderless(first) {
            answer = timeout(HEDGE_DELAY, &mut asked).await.ok();
            if answer.is_none() {
                self.mark_leaderless(first);
            }
        }
        let answer = match answer {
            Some(answer) => answer,
            None => tokio::select! {
                biased;
                answer = &mut asked => answer,
                found = &mut others => return match found {
                    Some(here @ Whereabouts::Here(_)) => Ok(here),
                    pointer => asked.await.or_else(|failure| pointer.ok_or(failure)),
                },
            },
        };
        match answer {
            Ok(found) => Ok(found),
            Err(failure) => others.await.ok_or(failure),
        }
    }

    /// Queries all cells but `first`. Returns the owning cell's response, or a redirect if the database is being moved.
    async fn ask_others(
        &self,
        first: CellId,
        path: &str,
        deadline: Deadline,
    ) -> Option<Whereabouts> {
        let cells = self.cells()?;
        let others = cells.living().filter(|cell| cell.id != first);
        let ask = |cell| async move { (cell, self.ask(cell, path, deadline).await) };
        let mut answers: FuturesUnordered<_> = others.map(|cell| ask(cell.id)).collect();
        let mut redirects = BTreeMap::new();
        while let Some((cell, answer)) = answers.next().await {
            match answer {
                Ok(here @ Whereabouts::Here(_)) => return Some(here),
                Ok(Whereabouts::Elsewhere(next)) if first == CellId::HOME => {
                    redirects.insert(cell, next);
                }
                Ok(_) | Err(_) => {}
            }
        }
        // Trust only two cells that redirect to each other, as in a move. Any other redirect may be stale.
        let mutual = redirects
            .iter()
            .find(|(cell, next)| redirects.get(next) == Some(cell));
        mutual.map(|(_, next)| Whereabouts::Elsewhere(*next))
    }

    /// Sends a lookup to one cell. Fails early if the cell has no leader for longer than an election takes.
    async fn ask(
        &self,
        cell: CellId,
        path: &str,
        deadline: Deadline,
    ) -> Result<Whereabouts, Failure> {
        let outage = async {
            loop {
                if !self.election_wait(cell).is_zero() {
                    sleep(HEDGE_DELAY).await;
                }
                self.probe(cell, PAUSE_MIN).await;
                if self.election_wait(cell).is_zero() {
                    return unreachable(cell, "none of its voters answers as its leader");
                }
            }
        };
        tokio::select! {
            biased;
            found = self.get(cell, path, deadline) => found,
            failure = outage => Err(failure),
        }
    }
}

impl From<&Listing> for Names {
    fn from(listing: &Listing) -> Self {
        let (uuid, name) = (listing.entry.uuid, listing.entry.name.clone());
        Self { uuid, name }
    }
}

fn cell_in(found: &Whereabouts) -> Option<CellId> {
    match found {
        Whereabouts::Here(listing) => Some(listing.cell),
        Whereabouts::Elsewhere(cell) => Some(*cell),
        Whereabouts::Unknown => None,
    }
}
