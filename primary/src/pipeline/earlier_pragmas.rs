//! The `PRAGMA foreign_keys=OFF` statements that tokens have not ended, for a rebuild on other connections.
//!
//! Which tokens have sent one is in the catalogue, and so on disk on a majority before the PRAGMA is answered. When they did, and
//! what they have copied since ([`EarlierPragma`]), is only in this leader's memory. If the catalogue lists a token of which this
//! term has no memory, its drops are in doubt. So a failover, a move or an eviction leads to a refusal, and never to a cascade.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tidemark_engine::EarlierPragma;
use tidemark_protocol::connection_state::{ForeignKeysPragma, TokenTag};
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
        self.find(sender)
            .unwrap_or_else(|| EarlierPragma::new(false))
    }

    /// Returns where to note the copies of an unlisted token that writes without foreign keys. Its request may yet report an `OFF`.
    pub(super) fn unreported(&self, sender: Sender) -> EarlierPragma {
        self.find(sender)
            .unwrap_or_else(|| self.insert(sender, EarlierPragma::new(true)))
    }

    /// Notes an `OFF`. The copies since a listed token's earlier `OFF` still count, and so do those of the PRAGMA's own request.
    pub(crate) fn turn_off(&self, sender: Sender, is_listed: bool, sent: ForeignKeysPragma) {
        let pragma = if sent == ForeignKeysPragma::OffInFailedText {
            EarlierPragma::new(false)
        } else if is_listed || sent == ForeignKeysPragma::OffWithWrites {
            self.get(sender)
        } else {
            EarlierPragma::new(true)
        };
        self.insert(sender, pragma).renew();
    }

    fn find(&self, sender: Sender) -> Option<EarlierPragma> {
        let all = self.0.lock();
        let known = all.iter().find(|(it, _)| *it == sender);
        known.map(|(_, pragma)| pragma.clone())
    }

    fn insert(&self, sender: Sender, pragma: EarlierPragma) -> EarlierPragma {
        let mut all = self.0.lock();
        all.retain(|(it, _)| *it != sender);
        all.push_front((sender, pragma.clone()));
        all.truncate(PRAGMAS_MAX);
        pragma
    }
}
