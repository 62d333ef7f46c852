//! Emulates SQLite's rule that a SAVEPOINT outside a transaction begins one, and that releasing it commits.
//!
//! The node's API has only explicit BEGIN and COMMIT. So this module tracks the savepoint names, to detect which RELEASE commits.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidemark_protocol::Statement;
use tidemark_protocol::interactive::Mode;
use tidemark_protocol::sql::SavepointOp;

use super::classify::Kind;
use super::refusal::refusal;
use super::stream::{Stop, Stream};
use super::wire::Refusal;

/// The maximum total size of the savepoint names, which travel in the baton with each request.
const NAME_BYTES_MAX: usize = 64 << 10;

impl Stream<'_> {
    /// Runs a savepoint statement outside a transaction, or in one that a savepoint began.
    pub(super) async fn savepoint(
        &mut self,
        step: SavepointOp,
        statement: Statement,
    ) -> Result<Result<Bytes, Refusal>, Stop> {
        if self.state.savepoints.commits(&step) {
            return self.dispatch(Kind::Commit, statement).await;
        }
        if let Err(refused) = self.state.savepoints.check_room(&step) {
            return Ok(Err(refused));
        }
        let begins = self.is_autocommit() && !self.is_aborted();
        if begins {
            if let SavepointOp::Release(name) | SavepointOp::RollBackTo(name) = &step {
                let text = format!("SQLite error: no such savepoint: {name}");
                return Ok(Err(refusal("SQLITE_UNKNOWN", text)));
            }
            if let Err(refused) = self.begin(Mode::Deferred).await? {
                return Ok(Err(refused));
            }
        }
        let done = self.dispatch(Kind::Savepoint, statement).await?;
        if done.is_ok() {
            self.state.savepoints.note(step);
        } else if begins {
            // It does not matter if the transaction has ended already.
            let _ = self.roll_back().await?;
            self.state.undone = false;
        }
        Ok(done)
    }
}

/// The names of the savepoints, the outermost first. Empty unless a savepoint began the open transaction.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Savepoints(Vec<String>);

impl Savepoints {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the statement ends the transaction.
    fn commits(&self, step: &SavepointOp) -> bool {
        matches!(step, SavepointOp::Release(name) if self.find(name) == Some(0))
    }

    /// Refuses a new savepoint if the names would exceed `NAME_BYTES_MAX`.
    fn check_room(&self, step: &SavepointOp) -> Result<(), Refusal> {
        let SavepointOp::Set(name) = step else {
            return Ok(());
        };
        let names = self.0.iter().chain([name]);
        if names.map(|name| name.len() + 1).sum::<usize>() <= NAME_BYTES_MAX {
            return Ok(());
        }
        let text = format!(
            "the savepoints of a transaction without BEGIN may have {NAME_BYTES_MAX} bytes of names; release some, or \
             send BEGIN first"
        );
        Err(refusal("SQLITE_TOOBIG", text))
    }

    /// Records a statement that has succeeded.
    fn note(&mut self, step: SavepointOp) {
        let kept = match step {
            SavepointOp::Set(name) => return self.0.push(name),
            SavepointOp::Release(name) => self.find(&name),
            SavepointOp::RollBackTo(name) => self.find(&name).map(|at| at + 1),
        };
        self.0.truncate(kept.unwrap_or(self.0.len()));
    }

    /// Returns the index of the newest savepoint with this name.
    fn find(&self, name: &str) -> Option<usize> {
        self.0.iter().rposition(|known| known == name)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::sql::head;

    use super::*;

    #[test]
    fn only_the_release_of_the_first_savepoint_commits() {
        let mut savepoints = Savepoints::default();
        for (sql, commits) in [
            ("SAVEPOINT \"A\";", false),
            ("savepoint b", false),
            ("SAVEPOINT a", false),
            ("RELEASE a", false),
            ("SAVEPOINT [a]", false),
            ("ROLLBACK TRANSACTION TO SAVEPOINT b", false),
            ("RELEASE SAVEPOINT 'a'", true),
        ] {
            let step = head(sql).savepoint().expect(sql);
            assert_eq!(savepoints.commits(&step), commits, "{sql}");
            savepoints.note(step);
        }
        assert!(savepoints.is_empty());
        assert_eq!(head("RELEASE a b").savepoint(), None);
    }
}
