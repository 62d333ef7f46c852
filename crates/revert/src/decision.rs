//! Decides what happens to one row.
//!
//! | the transaction has | the row now | it goes back by | a conflict if |
//! |---|---|---|---|
//! | inserted it | is missing | nothing | always, since it may have got another key |
//! | inserted it | is there | a delete | it was written since |
//! | deleted it | is missing | an insert | its key was used since |
//! | updated it | is missing | an insert | always |
//! | deleted or updated it | is another row under its key | an update of all columns | always |
//! | updated it | is there | an update of the changed columns | it was written since |

use tidemark_protocol::ValueRef;
use tidemark_protocol::dump::quoted;
use tidemark_protocol::revert::OnConflict;
use tidemark_rows::literal;

use crate::later::{REPLACED, REUSED, UNSEEN};
use crate::plan::{Entry, TablePlan, Version};
use crate::values::differ;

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

pub(crate) struct Decision<'v> {
    pub(crate) action: Option<Action<'v>>,
    pub(crate) conflict: Option<Conflict>,
}

impl<'v> Action<'v> {
    pub(crate) fn assignments(&self) -> Option<&Assignments<'v>> {
        match self {
            Self::Delete => None,
            Self::Update(values) | Self::Insert(values) => Some(values),
        }
    }
}

impl Conflict {
    /// Returns a conflict that nothing overwrites.
    pub(crate) fn firm(reason: String) -> Self {
        Self {
            reason,
            is_overwritten: false,
        }
    }
}

pub(crate) fn all_values<'v>(table: &TablePlan, row: &Version<'v>) -> Assignments<'v> {
    Vec::from_iter(table.writable().map(|(then, now)| (now, row.values[then])))
}

/// `present` is the row that has the entry's key now. `has_returned` says that a row equal to a
/// deleted one was inserted since.
pub(crate) fn decide<'v>(
    (table, entry): (&TablePlan, &Entry<'v>),
    present: Option<&Version<'_>>,
    has_returned: bool,
    policy: OnConflict,
) -> Decision<'v> {
    let mark = entry.mark & !REUSED;
    let differs =
        present.is_some_and(|row| !entry.after.as_ref().is_some_and(|it| table.equals(it, row)));
    let is_written = mark != 0 || differs || table.is_in_doubt;
    let is_other_row = differs && (mark & REPLACED != 0 || entry.after.is_none());
    let mut written = None;
    let (action, reason) = match (&entry.before, &entry.after, present) {
        (None, _, Some(_)) if is_other_row => (
            Some(Action::Delete),
            Some("the inserted row was deleted since, and another has its key"),
        ),
        (None, _, Some(_)) => (
            Some(Action::Delete),
            is_written.then_some("the inserted row was changed since"),
        ),
        (None, _, None) => (None, Some("the inserted row is gone, or has another key")),
        (Some(before), after, None) => {
            let reason = match after {
                Some(_) => Some("the row was deleted since"),
                None if has_returned => Some("an equal row was inserted since"),
                None => (mark != 0).then_some("its key was used since, and deleted again"),
            };
            (Some(Action::Insert(all_values(table, before))), reason)
        }
        (Some(before), Some(after), Some(present)) if mark & REPLACED == 0 => {
            // The values of two rows must not be mixed.
            let is_whole = entry.mark & REUSED != 0 || table.may_have_new_keys;
            let mut assignments = Vec::new();
            for (then, now) in table.writable() {
                let (old, wrong, value) =
                    (before.values[then], after.values[then], present.values[now]);
                if (is_whole || differ(old, wrong)) && differ(old, value) {
                    assignments.push((now, old));
                }
                if written.is_none() && differ(old, wrong) && differ(wrong, value) {
                    let name = quoted(&table.now.layout.columns[now].name);
                    let [old, value] = [old, value].map(literal);
                    written = Some(format!(
                        "{name} was written since: it is {value}, and was {old} before the transaction"
                    ));
                }
            }
            let doubt = "the row was written since, so another row may have this key now";
            let action = (!assignments.is_empty()).then_some(Action::Update(assignments));
            (
                action,
                is_written.then(|| written.as_deref().unwrap_or(doubt)),
            )
        }
        (Some(before), _, Some(present)) if table.equals(before, present) => {
            (None, Some("the row was inserted again since"))
        }
        (Some(before), _, Some(_)) => {
            let reason = match is_other_row {
                true => "another row has its key now",
                false => "the row was deleted since, and an equal one inserted",
            };
            (
                Some(Action::Update(all_values(table, before))),
                Some(reason),
            )
        }
    };
    // A rowid that was used again names an unrelated row. A row that has returned would be doubled.
    let has_rowid_key = entry.lacks_key || table.then.layout.rowid_alias.is_some();
    let is_firm = has_returned || (has_rowid_key && is_other_row);
    let is_unseen = mark & UNSEEN != 0 || (mark == 0 && table.has_unseen_change);
    let is_overwritten = policy == OnConflict::Overwrite && !is_firm && !is_unseen;
    Decision {
        action: action.filter(|_| reason.is_none() || is_overwritten),
        conflict: reason.map(|reason| Conflict {
            reason: reason.to_owned(),
            is_overwritten,
        }),
    }
}
