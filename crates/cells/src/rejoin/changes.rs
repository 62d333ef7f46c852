//! The catalogue writes that each cell makes in rejoin steps 4 and 5. Each checks the state that it changes.

use tidemark_catalogue::databases;
use tidemark_catalogue::moves::recovery::{self, Stay};
use tidemark_catalogue::settings::{ORIGIN, remove_setting};
use tidemark_protocol::{Failure, Statement, Term};

use crate::operations::Operations;
use crate::steps::{Action, Change};

impl Operations {
    pub(crate) async fn apply(&self, term: Term, change: Change) -> Result<(), Failure> {
        let statements = match change {
            Change::Settle(stay, action) => self.statements(term, &stay, action).await?,
            Change::Rename { uuid, from, to } => vec![databases::rename(uuid, &from, &to)],
        };
        self.cluster.write_catalogue(term, statements).await
    }

    async fn statements(
        &self,
        term: Term,
        stay: &Stay,
        action: Action,
    ) -> Result<Vec<Statement>, Failure> {
        let now_ms = self.cluster.clock.unix_ms();
        Ok(match action {
            Action::Raise { moves } => recovery::raise_move_count(stay, moves).into(),
            Action::TakeBack { moves, name } => recovery::take_back(stay, moves, &name, now_ms),
            Action::UndoMove => recovery::undo(stay, now_ms),
            Action::GiveUp(to) => {
                self.cluster
                    .write_catalogue(term, recovery::give(stay, to, now_ms))
                    .await?;
                let mut statements = self.databases.record_removal(stay.local).await?;
                let delete = databases::delete_if_given(stay.local);
                statements.extend([delete, remove_setting(ORIGIN, stay.local)]);
                statements
            }
        })
    }
}
