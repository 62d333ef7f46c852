//! A database moves through three cells. Any subset of the cells is then recovered to arbitrary earlier states.

use tidemark_protocol::LocalId;

use super::*;

fn id(number: u32) -> LocalId {
    LocalId::from_bytes(u128::from(number + 100).to_be_bytes())
}

/// Moves a database through `cells` and deletes it. Returns its stays in all cells after each commit. `left` is what remains of a
/// deleted copy.
fn journey(cells: &[u32], left: Content) -> Vec<Vec<Stay>> {
    let (mut stays, mut moments): (Vec<Stay>, _) = (Vec::new(), vec![Vec::new()]);
    for (moves, cell) in (0..).zip(cells.iter().copied().map(CellId)) {
        let (local, at) = (id(moves), None);
        let from = stays.last_mut().map(|before| {
            before.to = Some(MoveEnd { cell, local, at });
            MoveEnd {
                cell: before.cell,
                local: before.local,
                at,
            }
        });
        moments.push(stays.clone());
        stays.push(Stay {
            cell,
            uuid: id(0).uuid_if_first(),
            local,
            name: "shop".to_owned(),
            moves,
            content: Content::Held,
            from,
            to: None,
            recovered_at: None,
        });
        moments.push(stays.clone());
        stays
            .iter_mut()
            .rev()
            .skip(1)
            .for_each(|it| it.content = left);
        moments.push(stays.clone());
    }
    stays.iter_mut().for_each(|it| it.content = left);
    moments.push(stays);
    moments
}

fn apply(mut stays: Vec<Stay>, actions: &[(Stay, Action)]) -> Vec<Stay> {
    for (meant, action) in actions {
        let stay = stays
            .iter_mut()
            .find(|it| it.local == meant.local)
            .expect("a reported stay");
        match *action {
            Action::Raise { moves } | Action::TakeBack { moves, .. } => {
                (stay.moves, stay.to) = (moves, None)
            }
            Action::UndoMove => stay.to = None,
            Action::GiveUp(to) => (stay.content, stay.to) = (Content::History, Some(to)),
        }
    }
    stays
}

/// The local ids of the copies that serve the database, or that a surviving cell is about to take over.
fn owners(stays: &[Stay], recovered: &BTreeSet<CellId>) -> Vec<LocalId> {
    let arrives = |stay: &Stay, to: MoveEnd| {
        !recovered.contains(&stay.cell)
            && !recovered.contains(&to.cell)
            && stays.iter().all(|it| it.local != to.local)
    };
    let owns = |it: &&Stay| it.content == Content::Held && it.to.is_none_or(|to| arrives(it, to));
    stays.iter().filter(owns).map(|it| it.local).collect()
}

fn check(truth: &[Stay], known: &[Stay], recovered: &BTreeSet<CellId>) {
    let Some(last) = truth.last() else { return };
    let exists = last.content == Content::Held;
    let state = if exists {
        NameState::Named
    } else {
        NameState::Deleted
    };
    let row = RegistryRow {
        uuid: last.uuid,
        name: last.name.clone(),
        state,
        cell: last.cell,
        moves: last.moves,
    };
    let decision = decide(
        known.to_vec(),
        Some(&row),
        recovered,
        &lost_move_targets(known),
    );
    let story = || format!("{recovered:?}\n{known:?}\n{decision:?}");
    let after = apply(known.to_vec(), &decision.actions);
    let found = owners(&after, recovered);
    assert!(found.len() <= 1, "two owners: {}", story());
    if known.contains(last) {
        assert_eq!(
            found,
            Vec::from_iter(exists.then_some(last.local)),
            "{}",
            story()
        );
    } else if found != Vec::from_iter(exists.then_some(last.local)) {
        let names_loss = |line: &String| line.to_lowercase().contains("lost");
        assert!(
            decision.report.iter().any(names_loss),
            "a silent loss: {}",
            story()
        );
    }
    assert_eq!(
        decision.unregisters,
        exists && found.is_empty(),
        "{}",
        story()
    );
    for done in 0..=decision.actions.len() {
        let half = apply(known.to_vec(), &decision.actions[..done]);
        let again = decide(
            half.clone(),
            (!decision.unregisters).then_some(&row),
            recovered,
            &lost_move_targets(&half),
        );
        assert_eq!(
            owners(&apply(half, &again.actions), recovered),
            found,
            "after {done}: {}",
            story()
        );
    }
}

#[test]
fn database_has_one_owner_or_its_loss_is_reported_even_if_the_rejoin_is_interrupted() {
    for left in [Content::History, Content::Gone] {
        for cells in [[0, 1, 0, 1], [0, 1, 2, 0], [0, 1, 2, 1], [0, 1, 0, 2]] {
            let moments = journey(&cells, left);
            for (now, truth) in moments.iter().enumerate() {
                // Each cell is recovered to some state up to `now`. The one extra choice means that the cell survived.
                let choices = now + 2;
                for choice in 0..choices.pow(3) {
                    let (mut known, mut recovered) = (Vec::new(), BTreeSet::new());
                    for cell in (0..3).map(CellId) {
                        let moment = choice / choices.pow(cell.0) % choices;
                        recovered.extend((moment <= now).then_some(cell));
                        known.extend(
                            moments[moment.min(now)]
                                .iter()
                                .filter(|it| it.cell == cell)
                                .cloned(),
                        );
                    }
                    check(truth, &known, &recovered);
                }
            }
        }
    }
}
