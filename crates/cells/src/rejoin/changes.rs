//! Steps 4 and 5 at each cell: the writes to its catalogue. Each checks the state that it changes.

use tidemark_protocol::catalogue::{Deletion, Hidden, ORIGIN};
use tidemark_protocol::{Failure, Statement, Term};

use crate::answers;
use crate::operations::Operations;
use crate::statements::{integer, json, remove_setting, statement, text};
use crate::steps::{Action, Change, Neighbour, Stay};

impl Operations {
    pub(crate) async fn apply(&self, term: Term, change: Change) -> Result<(), Failure> {
        let statements = match change {
            Change::Settle(stay, action) => self.statements(term, &stay, action).await?,
            Change::Rename { uuid, from, to } => {
                let sql = "UPDATE databases SET name = ? WHERE name = ? AND coalesce(public_uuid, uuid) = ?";
                vec![statement(sql, [text(to), text(from), text(uuid)])]
            }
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
        let attempt = || stay.to.map(|to| text(to.local)).into();
        let sql = "UPDATE moves SET state = 'refused', reason = 'a cell was lost, and the move with it', at_ms = ? \
             WHERE target = ? AND state = 'given'";
        let undo = statement(sql, [integer(now_ms), attempt()]);
        Ok(match action {
            Action::Raise { moves } => raise(stay, moves).into(),
            Action::TakeBack { moves, name } => {
                let sql = "UPDATE databases SET name = ? WHERE uuid = (SELECT source FROM moves WHERE target = ? AND state = 'given')";
                [
                    raise(stay, moves),
                    [statement(sql, [text(name), attempt()]), undo],
                ]
                .concat()
            }
            Action::UndoMove => Deletion::reveal(stay.local)
                .into_iter()
                .chain(answers::reveal(stay.local))
                .chain([undo])
                .collect(),
            Action::GiveUp(to) => {
                self.cluster
                    .write_catalogue(term, give(stay, to, now_ms))
                    .await?;
                let mut statements = self.databases.record_removal(stay.local).await?;
                let delete = statement(
                    "DELETE FROM databases WHERE uuid = ? AND name GLOB '!given-*'",
                    [text(stay.local)],
                );
                statements.extend([delete, remove_setting(ORIGIN, stay.local)]);
                statements
            }
        })
    }
}

/// The move that brought the database here keeps its number for the time after a deletion.
fn raise(stay: &Stay, moves: u32) -> [Statement; 2] {
    [
        "UPDATE databases SET moves = ?1 WHERE uuid = ?2 AND moves = ?3",
        "UPDATE moves SET number = ?1 WHERE target = ?2 AND number = ?3",
    ]
    .map(|sql| statement(sql, [moves.into(), text(stay.local), stay.moves.into()]))
}

/// Records the decision that the cell has forgotten, so that requests and reads of the past find their way.
fn give(stay: &Stay, to: Neighbour, now_ms: u64) -> Vec<Statement> {
    let hidden = Hidden::Given(to.cell).name(stay.local, &stay.name);
    let note = "INSERT OR REPLACE INTO moves(target, source, uuid, name, number, cell, state, position, at_ms) \
         SELECT ?, uuid, ?, name, moves + 1, ?, 'given', ?, ? FROM databases WHERE uuid = ? AND name GLOB '[^!/]*'";
    let at = to.at.or(stay.recovered_at).map(|at| json(&at));
    let row = [
        text(to.local),
        text(stay.uuid),
        to.cell.0.into(),
        at.into(),
        integer(now_ms),
        text(stay.local),
    ];
    vec![
        statement(note, row),
        statement(
            "UPDATE databases SET name = ? WHERE uuid = ? AND name GLOB '[^!/]*'",
            [text(hidden), text(stay.local)],
        ),
        statement("DELETE FROM untold WHERE id = ?", [text(stay.local)]),
    ]
}
