//! Estimates how long a statement may run without being interruptible, as SQLite checks limits only between its VM steps.
//!
//! Most steps take microseconds, but some functions and virtual tables take much longer. The authorizer detects them during compilation.
//!
//! Lowering SQLite's value length limit would also bound the time, but makes `printf` silently return NULL for longer results.

use tidemark_libsql as c;

use super::Action;
use crate::ffi::is_sqlean_function;

/// What the time of a statement's slowest virtual machine step is proportional to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum StepCost {
    /// The length of a value, a few nanoseconds a byte.
    #[default]
    Value,
    /// The pages of the database.
    Pages,
    /// An argument's value: the length of the result, or a pattern that is usually short.
    Argument,
    /// The product of the lengths of two values.
    Product,
}

/// Slow functions, and virtual tables that are slow to return their first row. Sorted, for binary search.
const COSTS: [(&str, StepCost); 24] = [
    ("count", StepCost::Pages),
    ("format", StepCost::Argument),
    ("glob", StepCost::Argument),
    ("highlight", StepCost::Pages),
    ("instr", StepCost::Product),
    ("json_patch", StepCost::Product),
    ("like", StepCost::Argument),
    ("ltrim", StepCost::Argument),
    ("match", StepCost::Pages),
    ("printf", StepCost::Argument),
    ("randomblob", StepCost::Argument),
    ("regexp", StepCost::Product),
    ("regexp_capture", StepCost::Product),
    ("regexp_like", StepCost::Product),
    ("regexp_replace", StepCost::Product),
    ("regexp_substr", StepCost::Product),
    ("replace", StepCost::Product),
    ("rtreecheck", StepCost::Pages),
    ("rtrim", StepCost::Argument),
    ("snippet", StepCost::Pages),
    ("trim", StepCost::Argument),
    ("unhex", StepCost::Product),
    ("vector_top_k", StepCost::Pages),
    ("zeroblob", StepCost::Argument),
];

impl StepCost {
    /// Returns the step cost of one authorizer action.
    pub(super) fn of(action: &Action<'_>) -> Self {
        let name = match action.code {
            c::SQLITE_FUNCTION => action.second,
            // Covers table-valued functions. A client's table with a listed name only causes a harmless overestimate.
            c::SQLITE_READ => action.first,
            // One step may free or count all pages of a table. DROP is announced as a DELETE too.
            c::SQLITE_DELETE | c::SQLITE_ANALYZE => return Self::Pages,
            _ => None,
        };
        let Some(name) = name else {
            return Self::default();
        };
        if action.code == c::SQLITE_FUNCTION && is_sqlean_function(name) {
            return Self::Argument;
        }
        let found = COSTS.binary_search_by_key(&name, |(known, _)| known);
        found.map_or_else(|_| Self::default(), |at| COSTS[at].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_in_order() {
        assert!(COSTS.is_sorted_by_key(|(name, _)| *name));
    }
}
