//! Ranks the plans of one statement. SQLite does not report its own estimates, so this reads the lines of the plan.

/// The cost of reading a whole table.
const SCAN: u64 = 1000;
/// The cost of a sort. It is less than a second equality saves, so indexes for filtering beat indexes for sorting.
const SORT: u64 = 20;

pub(super) fn cost(plan: &[String]) -> u64 {
    plan.iter().map(|line| of_line(line.trim_start())).sum()
}

fn of_line(line: &str) -> u64 {
    if let Some(purpose) = line.strip_prefix("USE TEMP B-TREE FOR ") {
        // "RIGHT PART OF ORDER BY" sorts only rows whose first terms are equal.
        return if purpose.contains(" OF ") {
            SORT / 2
        } else {
            SORT
        };
    }
    if line.starts_with("SCAN ") {
        return SCAN;
    }
    if !line.starts_with("SEARCH ") {
        return 0;
    }
    // SQLite builds an automatic index for each run. A search without an index is `min` or `max` over all rows.
    if line.contains(" USING AUTOMATIC ") || !line.contains(" USING ") {
        return SCAN;
    }
    if line.contains("(rowid=?)") {
        return 1;
    }
    let equalities = line.matches("=?").count() as u64;
    let has_range =
        line.contains("<?") || line.contains(">?") || line.contains(")>(") || line.contains(")<(");
    SCAN / (2 + 4 * equalities + 2 * u64::from(has_range))
}
