//! Tells the leader of a `PRAGMA foreign_keys` that outlasts its request.
//!
//! Some clients open a stream for each statement, so their PRAGMA would be lost before the rebuild
//! that it is for. The leader keeps it for the token, unless the client shows that it needs no help:
//! it begins a transaction in the same request, or goes on with the same stream.
//!
//! An `OFF` at the end of a request always goes to the leader. Many programs send the PRAGMA before
//! other SQL on every connection. So an `OFF` before reads goes there only now and then, and an `ON`
//! only if this node knows of an `OFF`. Neither waits for an election.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::connection_state::{ConnectionState, TokenTag};
use tidemark_protocol::sql::{Verb, head};
use tidemark_protocol::{DatabaseId, Failure, FailureKind};
use tokio::time::Instant;

use super::stream::{Stop, Stream};

/// How long a node remembers an `OFF` that it has seen. Its catalogue should have that by then.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);
/// The most that it remembers.
const REMEMBERED_MAX: usize = 256;

/// What one request has said about foreign keys so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ForeignKeys {
    Nothing,
    /// Nothing, but an earlier request of the stream has turned them off.
    Inherited,
    Off,
    /// Other statements have followed.
    OffAndUsed,
    /// A transaction has followed, as in a dump.
    OffForTransaction,
    On,
}

impl ForeignKeys {
    /// Notes a `PRAGMA foreign_keys` that takes effect. An `ON` after the request's own `OFF` ends only that.
    pub(super) fn set(&mut self, are_on: bool) {
        *self = match (*self, are_on) {
            (_, false) => Self::Off,
            (Self::Nothing | Self::Inherited | Self::On, true) => Self::On,
            (_, true) => Self::Nothing,
        };
    }

    /// Notes another statement.
    pub(super) fn run(&mut self, sql: &str) {
        if matches!(self, Self::Off | Self::Inherited) && head(sql).verb != Verb::Pragma {
            *self = if *self == Self::Off {
                Self::OffAndUsed
            } else {
                Self::On
            };
        }
    }

    /// Notes a `BEGIN`.
    pub(super) fn begin(&mut self) {
        *self = match *self {
            Self::Off | Self::OffAndUsed | Self::OffForTransaction => Self::OffForTransaction,
            Self::Inherited | Self::On => Self::On,
            Self::Nothing => Self::Nothing,
        };
    }
}

/// The tokens whose `OFF` has just passed this node.
#[derive(Default)]
pub(crate) struct RecentlyOff(Mutex<VecDeque<((DatabaseId, TokenTag), Instant)>>);

impl RecentlyOff {
    fn note(&self, sender: (DatabaseId, TokenTag)) {
        let mut all = self.0.lock();
        all.push_front((sender, Instant::now()));
        all.truncate(REMEMBERED_MAX);
    }

    fn has(&self, sender: (DatabaseId, TokenTag)) -> bool {
        let all = self.0.lock();
        let mut recent = all.iter().take_while(|it| it.1.elapsed() < REMEMBERED_FOR);
        recent.any(|it| it.0 == sender)
    }
}

impl Stream<'_> {
    /// Returns the state of the stream's connection, for the node.
    pub(super) fn connection(&self) -> ConnectionState {
        ConnectionState {
            token: Some(self.caller.token_tag()),
            ..self.state.connection()
        }
    }

    /// Tells the leader what the request has said, if it must know. Call this after the request's last statement. `was_open` says
    /// whether the request has come with an open transaction.
    pub(super) async fn report_foreign_keys(&self, was_open: bool) -> Result<(), Stop> {
        let (database, token) = (self.database, self.caller.token_tag());
        let (gateway, recently_off) = (self.gateway, &self.gateway.recently_off);
        let is_listed = || gateway.names.has_foreign_keys_off(database, token);
        let has_leader = || !gateway.health.election_wait().is_zero();
        let is_recent = || recently_off.has((database, token));
        let are_on = match self.foreign_keys {
            ForeignKeys::On if (is_listed() || is_recent()) && has_leader() => true,
            // A transaction that was begun after the PRAGMA uses it.
            _ if self.state.open.is_some() => return Ok(()),
            ForeignKeys::Off => false,
            ForeignKeys::OffAndUsed
                if self.wrote || (!(is_listed() && is_recent()) && has_leader()) =>
            {
                false
            }
            ForeignKeys::Nothing
            | ForeignKeys::Inherited
            | ForeignKeys::OffAndUsed
            | ForeignKeys::OffForTransaction
            | ForeignKeys::On => return Ok(()),
        };
        if !are_on {
            recently_off.note((database, token));
        }
        let noted = (self.caller).note_foreign_keys(database, are_on, &self.options);
        match noted.await {
            Ok(None) => Ok(()),
            // Such a request cannot start over at the leader. A lost `ON` can keep rows or refuse a cascade, but it deletes nothing.
            _ if are_on && (self.wrote || self.is_mid_step) => Ok(()),
            // Too many tokens are listed. A program with a token for each request must still get its SQL run.
            Err(it)
                if it.kind == FailureKind::BadRequest && self.foreign_keys != ForeignKeys::Off =>
            {
                Ok(())
            }
            _ if self.wrote || (self.is_mid_step && was_open) => {
                let text = "the statements have run, but the leader may lack the PRAGMA foreign_keys=OFF among them: send that again";
                Err(Stop::Failed(Failure::new(FailureKind::Unknown, text)))
            }
            Ok(Some(why)) => Err(Stop::Forward(why)),
            Err(failure) => Err(Stop::Failed(failure)),
        }
    }
}
