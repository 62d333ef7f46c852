//! Decides what happens to one row.
//!
//! | the transaction has | the row now | it goes back by | a conflict if |
//! |---|---|---|---|
//! | inserted it | is missing | nothing | never |
//! | inserted it | is there | a delete | it was changed or replaced |
//! | deleted it | is missing | an insert | its key was used since |
//! | updated it | is missing | an insert | always |
//! | deleted or updated it | is another row under its key | an update of all columns | it differs from the old one |
//! | updated it | is there | an update of the changed columns | one of those was changed, for that column alone |

use tidemark_protocol::ValueRef;
use tidemark_protocol::dump::quoted;
use tidemark_protocol::revert::OnConflict;
use tidemark_rows::literal;

use crate::later::{REPLACED, UNSEEN};
use crate::plan::{Entry, TablePlan, Version};
use crate::values::{differ, loose_hash};

/// Values, each with the index of its present column.
pub(crate) type Assignments<'v> = Vec<(usize, ValueRef<'v>)>;

pub(crate) enum Action<'v> {
    Delete,
    Update(Assignments<'v>),
    Insert(Assignments<'v>),
}

pub(crate) struct Conflict {
    pub(crate) reason: String,
    pub(crate) is_overwritten: bool,
}

#[derive(Default)]
pub(crate) struct Decision<'v> {
    pub(crate) action: Option<Action<'v>>,
    pub(crate) conflict: Option<Conflict>,
    /// The row stays away, and another has its key.
    pub(crate) is_key_taken: bool,
}

/// `present` is the row that has the entry's key now. `has_returned` says that a row equal to a deleted one was inserted since.
pub(crate) fn decide<'v>(
    (table, entry): (&TablePlan, &Entry<'v>),
    present: Option<&Version<'_>>,
    has_returned: bool,
    policy: OnConflict,
) -> Decision<'v> {
    let equals = |old: &Version<'_>, row: &Version<'_>| {
        (table.writable()).all(|(then, now)| !differ(old.values[then], row.values[now]))
    };
    // A rowid that was used again names an unrelated row, unless that is equal. A row that has returned would be there twice.
    let has_rowid_key = entry.lacks_key || table.then.layout.rowid_alias.is_some();
    let is_other_row = entry.marks[0] & REPLACED != 0
        && present.is_some_and(|row| entry.after.as_ref().is_none_or(|it| !equals(it, row)));
    let may_overwrite = !(has_returned || (has_rowid_key && is_other_row));
    let overwrites = |mark: u8| {
        let is_unseen = mark & UNSEEN != 0 || (mark == 0 && table.has_unseen_change);
        policy == OnConflict::Overwrite && may_overwrite && !is_unseen
    };
    let mark = entry.marks[0];
    let with = |action, reason: Option<&str>| Decision {
        action: (reason.is_none() || overwrites(mark)).then_some(action),
        conflict: reason.map(|reason| Conflict {
            reason: reason.to_owned(),
            is_overwritten: overwrites(mark),
        }),
        is_key_taken: false,
    };
    let all = |old: &Version<'v>| {
        Vec::from_iter(table.writable().map(|(then, now)| (now, old.values[then])))
    };
    match (&entry.before, &entry.after, present) {
        (None, Some(after), Some(present)) => {
            let is_changed = mark != 0 || !equals(after, present);
            let reason = match is_other_row {
                true => "the inserted row was deleted since, and another has its key",
                false => "the inserted row was changed since",
            };
            let rebuilt = changed_by_rebuild(table, entry, present);
            let reason = is_changed.then_some(reason).or(rebuilt.as_deref());
            with(Action::Delete, reason)
        }
        (None, ..) => Decision::default(),
        (Some(before), after, None) => {
            let reason = match after {
                Some(_) => Some("the row was deleted since"),
                None if has_returned => Some("an equal row was inserted since"),
                None => (mark != 0).then_some("its key was used since, and deleted again"),
            };
            with(Action::Insert(all(before)), reason)
        }
        (Some(before), Some(after), Some(present)) if mark & REPLACED == 0 => {
            let (mut assignments, mut conflict) = (Vec::new(), None::<Conflict>);
            for (then, now) in table.writable() {
                let (old, wrong, value) =
                    (before.values[then], after.values[then], present.values[now]);
                if !differ(old, wrong) || !differ(old, value) {
                    continue;
                }
                let mark = entry.marks[1 + then];
                let is_changed = mark != 0 || differ(wrong, value);
                if !is_changed || overwrites(mark) {
                    assignments.push((now, old));
                }
                if is_changed && conflict.as_ref().is_none_or(|it| it.is_overwritten) {
                    let name = quoted(&table.now.layout.columns[now].name);
                    let [old, value] = [old, value].map(literal);
                    conflict = Some(Conflict {
                        reason: format!(
                            "{name} was written since: it is {value}, and was {old} before the transaction"
                        ),
                        is_overwritten: overwrites(mark),
                    });
                }
            }
            if !assignments.is_empty()
                && (conflict.is_none() || !overwrites(mark))
                && let Some(reason) = changed_by_rebuild(table, entry, present)
            {
                return with(Action::Update(assignments), Some(&reason));
            }
            Decision {
                action: (!assignments.is_empty()).then_some(Action::Update(assignments)),
                conflict,
                is_key_taken: false,
            }
        }
        (Some(before), _, Some(present)) if equals(before, present) => Decision::default(),
        (Some(before), _, Some(_)) => Decision {
            is_key_taken: !overwrites(mark),
            ..with(
                Action::Update(all(before)),
                Some(if is_other_row || mark == 0 {
                    "another row has its key now"
                } else {
                    "the row was deleted since, and an equal one inserted"
                }),
            )
        },
    }
}

/// Returns the conflict of a row that a rebuild may have replaced. One of its values differs, although nothing has written it.
fn changed_by_rebuild(
    table: &TablePlan,
    entry: &Entry<'_>,
    present: &Version<'_>,
) -> Option<String> {
    let after = entry.after.as_ref().filter(|_| table.may_be_rebuilt)?;
    let columns = &table.now.layout.columns;
    let successors = (table.successors.iter())
        .filter_map(|(then, name)| Some((*then, columns.iter().position(|it| it.name == *name)?)));
    let (_, now) = table.writable().chain(successors).find(|(then, now)| {
        let (kept, value) = (after.values[*then], present.values[*now]);
        entry.marks[1 + then] == 0
            && (entry.before.as_ref()).is_none_or(|it| !differ(it.values[*then], kept))
            && differ(kept, value)
            && loose_hash([kept]) != loose_hash([value])
    })?;
    let name = quoted(&columns[now].name);
    Some(format!(
        "a later migration has changed {name}, so another row may have this key now"
    ))
}
