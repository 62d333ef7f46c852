//! The steps of a query as a tree, drawn as sqlite3 does.

/// A row of EXPLAIN QUERY PLAN: id, parent id, an unused column, and the description.
pub(crate) type Step = (i64, i64, i64, String);

pub(crate) fn tree(steps: &[Step]) -> String {
    let mut out = "QUERY PLAN\n".to_owned();
    write_subtree(steps, 0, "", &mut out);
    out
}

fn write_subtree(steps: &[Step], of: i64, before: &str, out: &mut String) {
    // A step's id is greater than its parent's, so the recursion ends.
    let own = steps.iter().filter(|step| step.1 == of && step.0 > of);
    let mut own = own.peekable();
    while let Some((id, _, _, text)) = own.next() {
        let (corner, below) = if own.peek().is_some() {
            ("|--", "|  ")
        } else {
            ("`--", "   ")
        };
        out.push_str(&format!("{before}{corner}{text}\n"));
        write_subtree(steps, *id, &format!("{before}{below}"), out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_stand_below_what_they_belong_to() {
        let step = |id, of, text: &str| (id, of, 0, text.to_owned());
        let steps = [
            step(3, 0, "CO-ROUTINE x"),
            step(5, 3, "SCAN t"),
            step(9, 3, "USE TEMP B-TREE FOR ORDER BY"),
            step(20, 0, "SCAN x"),
            // A step that is its own parent must not cause a loop.
            step(0, 0, "itself"),
        ];
        let want = "QUERY PLAN\n|--CO-ROUTINE x\n|  |--SCAN t\n|  `--USE TEMP B-TREE FOR ORDER BY\n`--SCAN x\n";
        assert_eq!(tree(&steps), want);
    }
}
