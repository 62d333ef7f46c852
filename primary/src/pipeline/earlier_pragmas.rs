//! The `PRAGMA foreign_keys=OFF` statements that tokens have not ended, for a rebuild on other connections.
//!
//! Which tokens have sent one is in the catalogue, and so on disk on a majority before the PRAGMA is answered. When they did, and
//! what they have copied since ([`EarlierPragma`]), is only in this leader's memory. If the catalogue lists a token of which this
//! term has no memory, its drops are in doubt. So a failover, a move or an eviction leads to a refusal, and never to a cascade.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tidemark_engine::EarlierPragma;
use tidemark_protocol::connection_state::TokenTag;
use tidemark_protocol::{LocalId, Term};

/// The most PRAGMAs that a node remembers. The oldest is forgotten first.
const PRAGMAS_MAX: usize = 256;

/// The term in which a token has sent a PRAGMA to a database.
pub(crate) type Sender = (Term, LocalId, TokenTag);

#[derive(Debug, Default)]
pub(crate) struct EarlierPragmas(Mutex<VecDeque<(Sender, EarlierPragma)>>);

impl EarlierPragmas {
    /// Returns the PRAGMA of a token that the catalogue lists.
    pub(super) fn get(&self, sender: Sender) -> EarlierPragma {
        let all = self.0.lock();
        let known = all.iter().find(|(it, _)| *it == sender);
        known.map_or_else(|| EarlierPragma::new(false), |(_, pragma)| pragma.clone())
    }

    /// Notes an `OFF`. If the catalogue lists the token already, the copies since its earlier `OFF` still count.
    pub(crate) fn turn_off(&self, sender: Sender, is_listed: bool, knows_all_copies: bool) {
        let pragma = match is_listed {
            true => self.get(sender),
            false => EarlierPragma::new(knows_all_copies),
        };
        pragma.renew();
        let mut all = self.0.lock();
        all.retain(|(it, _)| *it != sender);
        all.push_front((sender, pragma));
        all.truncate(PRAGMAS_MAX);
    }
}
