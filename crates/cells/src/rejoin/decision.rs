//! Decides which cell owns a database after a recovery. The input is its *stays*: the periods that it spent in each cell.
//!
//! | the cell of the latest stay | result |
//! |---|---|
//! | owns the database, or has deleted it | nothing changes |
//! | handed it over, and neither source nor target was recovered | the move continues |
//! | handed it over, and still has its copy | the cell takes the database back: the target never opened it, or lost it |
//! | handed it to a recovered cell, and has only the history | the database can be undeleted from that history |
//! | handed it to a recovered cell, and has nothing | the previous stay decides. Without one, the database is lost |
//!
//! A target cell that lost the database in an earlier recovery also counts as recovered.
//!
//! Recovered cells delete their stale copies. The actions are ordered so that an interrupted run reaches the same decision again.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use tidemark_catalogue::moves::recovery::{Content, MoveEnd, Stay};
use tidemark_catalogue::registry::{NameState, RegistryRow};
use tidemark_protocol::LocalId;
use tidemark_protocol::placement::CellId;

use crate::steps::Action;

#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Decision {
    pub(super) actions: Vec<(Stay, Action)>,
    /// Whether to delete the database's registry row, because no cell has the database.
    pub(super) unregisters: bool,
    pub(super) report: Vec<String>,
}

/// Returns the target ids of completed moves (the source has deleted its copy) of which no cell has a record.
pub(super) fn lost_move_targets(stays: &[Stay]) -> BTreeSet<LocalId> {
    let known = BTreeSet::from_iter(stays.iter().map(|it| it.local));
    let given = stays.iter().filter(|it| it.content != Content::Held);
    let begun = given.filter_map(|it| Some(it.to?.local));
    begun.filter(|it| !known.contains(it)).collect()
}

pub(super) fn decide(
    mut stays: Vec<Stay>,
    registered: Option<&RegistryRow>,
    recovered: &BTreeSet<CellId>,
    vanished: &BTreeSet<LocalId>,
) -> Decision {
    let was_recovered = |cell: CellId| recovered.contains(&cell);
    let is_touched =
        |stay: &Stay| was_recovered(stay.cell) || stay.to.is_some_and(|to| was_recovered(to.cell));
    let is_owned = |stay: &Stay| stay.content == Content::Held && stay.to.is_none();
    // A database that a live cell serves remains there, whatever an old backup contains.
    stays.sort_by_key(|it| {
        Reverse((
            is_owned(it) && !was_recovered(it.cell),
            it.moves,
            !was_recovered(it.cell),
            it.cell,
        ))
    });
    let state = registered.map(|row| row.state);
    let was_deleted = state == Some(NameState::Deleted);
    let holds_name = matches!(state, Some(NameState::Claimed | NameState::Named));
    // The registry's move count also includes moves through a cell that has since been removed.
    let has_later_move = |stay: &Stay| {
        registered
            .is_some_and(|row| holds_name && was_recovered(row.cell) && row.moves > stay.moves)
    };
    let ends_in_loss = stays.first().is_some_and(|newest| {
        newest.to.is_some_and(|to| {
            was_recovered(to.cell) || vanished.contains(&to.local) || has_later_move(newest)
        })
    });
    let is_lost = |stay: &Stay| ends_in_loss && !was_deleted && stay.to.is_some();
    let lost = stays
        .iter()
        .take_while(|it| is_lost(it) && it.content == Content::Gone);
    let (lost, rest) = stays.split_at(lost.count());
    let undone = lost
        .iter()
        .rev()
        .map(|stay| (stay.clone(), Action::UndoMove));

    let mut decision = Decision::default();
    let Some((last, earlier)) = rest.split_first() else {
        let row =
            registered.filter(|row| holds_name && (was_recovered(row.cell) || !lost.is_empty()));
        let known = row
            .map(|it| (&it.name, it.uuid))
            .or(lost.first().map(|it| (&it.name, it.uuid)));
        decision.report.extend(known.map(|(name, uuid)| {
            format!("{name}: LOST: no cell has database {uuid}. Its name is free")
        }));
        (decision.unregisters, decision.actions) = (row.is_some(), undone.collect());
        return decision;
    };
    let Stay {
        name, uuid, cell, ..
    } = last;
    let mut say = |text: String| decision.report.push(format!("{name}: {text}"));
    let numbers = stays.iter().map(|it| it.moves + u32::from(it.to.is_some()));
    let highest = numbers
        .chain(registered.map(|row| row.moves))
        .max()
        .unwrap_or(0);
    let (exists, moves) = (last.content == Content::Held, highest + 1);
    let action = match last.to {
        _ if !is_touched(last) && !is_lost(last) => None,
        Some(to) if exists => {
            say(format!(
                "its move to cell {0} is undone, and cell {cell} serves it. Any writes that cell {0} took are lost",
                to.cell
            ));
            Some(Action::TakeBack {
                moves,
                name: name.clone(),
            })
        }
        Some(_) if is_lost(last) => {
            say(format!(
                "LOST after it left cell {cell}. `tidemark db undelete {uuid}` brings it back as it was then"
            ));
            Some(Action::UndoMove)
        }
        None if exists && highest > last.moves => {
            say(format!(
                "LOST after it left cell {cell}, which serves it again without the later writes"
            ));
            Some(Action::Raise { moves })
        }
        Some(_) | None => None,
    };
    if exists && was_deleted && is_touched(last) {
        say(format!(
            "its deletion was lost, and it is back. `tidemark db delete {uuid}` deletes it again, and `db erase` erases it"
        ));
    }
    if let (Some(from), Some(at)) = (last.from, last.recovered_at)
        && let Some(arrived) = from.at.filter(|arrived| !at.reached(arrived))
    {
        say(format!(
            "LOST writes: it was recovered at {at}, and had arrived at {arrived}. `tidemark recover --database {uuid}` gets \
             that state from the history of cell {}",
            from.cell
        ));
    }
    let is_gone = !exists && (last.to.is_none() || is_lost(last));
    decision.unregisters =
        is_gone && holds_name && registered.is_some_and(|row| was_recovered(row.cell));
    decision
        .actions
        .extend(action.map(|action| (last.clone(), action)));
    decision.actions.extend(undone);

    for stay in earlier {
        // Skip live cells: two of them can both appear to own the database, because they answered at different times.
        if stay.content != Content::Held || !is_touched(stay) {
            continue;
        }
        let next = stays
            .iter()
            .find(|it| it.from.is_some_and(|from| from.local == stay.local));
        let (at, next) = (next.and_then(|it| it.from?.at), next.unwrap_or(last));
        let to = MoveEnd {
            cell: next.cell,
            local: next.local,
            at,
        };
        if is_owned(stay) {
            let fate = if last.to.is_none() && !exists {
                ", and was deleted there"
            } else {
                ""
            };
            say(format!(
                "it had moved to cell {cell}{fate}. Cell {} has dropped its older copy",
                stay.cell
            ));
        }
        decision
            .actions
            .push((stay.clone(), Action::GiveUp(stay.to.unwrap_or(to))));
    }
    decision
}

#[cfg(test)]
mod tests;
