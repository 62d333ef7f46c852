//! Tells the leader of a `PRAGMA foreign_keys` that outlasts its request.
//!
//! Some clients open a stream for each statement, so their PRAGMA would be lost before the rebuild that it is for. The leader keeps
//! it for the token, and lets it count for the rebuild's `DROP TABLE` alone (`tidemark_engine::EarlierPragma`).
//!
//! An `OFF` at the end of a request always goes to the leader. Many programs send the PRAGMA before other SQL on every connection.
//! So an `OFF` before reads goes there only if the leader lacks it, and an `ON` only if this node knows of an `OFF`.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::connection_state::{ConnectionState, ForeignKeysPragma, TokenTag};
use tidemark_protocol::sql::{Verb, head, tokens};
use tidemark_protocol::{DatabaseId, Failure, FailureKind};
use tokio::time::Instant;

use super::stream::{Stop, Stream};

/// How long a node remembers an `OFF` that it has seen. Its catalogue should have that by then.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);
/// The most that it remembers.
const REMEMBERED_MAX: usize = 256;

/// What one request has said about foreign keys so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum ForeignKeys {
    #[default]
    Nothing,
    Off,
    /// Other statements have followed.
    OffAndUsed,
    /// A transaction has followed, for which the client meant the PRAGMA. A dump is imported like that.
    OffForTransaction,
    /// A statement that may have copied a table has followed, and no drop since.
    OffAndCopied,
    On,
}

impl ForeignKeys {
    /// Notes a `PRAGMA foreign_keys` that takes effect. An `ON` after the request's own `OFF` ends only that.
    pub(super) fn set(&mut self, are_on: bool) {
        *self = match (*self, are_on) {
            (Self::OffAndCopied, false) => Self::OffAndCopied,
            (_, false) => Self::Off,
            (Self::Nothing | Self::On, true) => Self::On,
            (_, true) => Self::Nothing,
        };
    }

    /// Notes another statement.
    pub(super) fn run(&mut self, sql: &str) {
        if matches!(self, Self::Nothing | Self::On) {
            return;
        }
        let head = head(sql);
        let copies = matches!(head.action(), Verb::Insert | Verb::Update | Verb::Create)
            && head.table().is_some()
            && tokens(sql).any(|it| it.is("from"));
        *self = match (*self, head.verb) {
            _ if copies => Self::OffAndCopied,
            (Self::Off | Self::OffAndUsed, Verb::Begin) => Self::OffForTransaction,
            (Self::Off, Verb::Pragma) => Self::Off,
            (Self::Off, _) | (Self::OffAndCopied, Verb::Drop) => Self::OffAndUsed,
            (other, _) => other,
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
        let pragma = match self.foreign_keys {
            ForeignKeys::On if is_listed() || recently_off.has((database, token)) => {
                ForeignKeysPragma::On
            }
            // A transaction that was begun after the PRAGMA uses it.
            _ if self.state.open.is_some() => return Ok(()),
            ForeignKeys::Off => ForeignKeysPragma::Off,
            ForeignKeys::OffAndUsed if self.wrote || (!is_listed() && has_leader()) => {
                ForeignKeysPragma::Off
            }
            ForeignKeys::OffAndCopied if self.wrote => ForeignKeysPragma::OffBeforeCopy,
            ForeignKeys::Nothing
            | ForeignKeys::OffAndUsed
            | ForeignKeys::OffForTransaction
            | ForeignKeys::OffAndCopied
            | ForeignKeys::On => return Ok(()),
        };
        let are_on = pragma == ForeignKeysPragma::On;
        if !are_on {
            recently_off.note((database, token));
        }
        let noted = (self.caller).note_foreign_keys(database, pragma, &self.options);
        match noted.await {
            Ok(None) => Ok(()),
            // Such a request cannot start over at the leader. A lost `ON` can keep rows or refuse a drop, but it deletes nothing.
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
