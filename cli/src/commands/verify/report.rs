//! Prints what `tidemark verify --data DIR` has found.

use std::io::Write as _;

use tidemark_client::{Integrity, Role};
use tidemark_convert::counted;
use tidemark_engine::Severity;
use tidemark_recovery::verify::NodeInspection;

use crate::output::{blank_table, render_table};
use crate::terminal;

pub(super) fn print(seen: &NodeInspection) -> anyhow::Result<()> {
    let mut out = terminal::stdout();
    let mut table = blank_table();
    table.set_header(["database", "position", "pages", "under the WAL", "sound"]);
    for (id, database) in &seen.databases {
        let worst = database
            .findings
            .iter()
            .map(|finding| finding.severity)
            .max();
        table.add_row([
            id.to_string(),
            database
                .position
                .map_or_else(String::new, |position| position.to_string()),
            database.pages.to_string(),
            database.covered.to_string(),
            match (worst, &database.integrity) {
                (Some(Severity::Damage), _) => "NO",
                (_, Some(Integrity::Corrupt { .. })) => "NO: corrupt on every copy",
                (Some(Severity::Unread), _) => "cannot be read",
                (_, Some(Integrity::Incomplete { .. })) => "not checked to the end",
                (Some(Severity::Unfinished), _) => "yes, but for what a kill leaves",
                (None, _) => "yes",
            }
            .to_owned(),
        ]);
    }
    writeln!(out, "{}", render_table(table))?;
    for line in &seen.local_ids {
        writeln!(out, "{line}")?;
    }
    if let Some(voter) = &seen.voter {
        writeln!(
            out,
            "log: {} records, {} bytes",
            voter.records, voter.log_bytes
        )?;
    }
    for finding in seen.all() {
        let word = match finding.severity {
            Severity::Unfinished => "unfinished",
            Severity::Unread => "unread",
            Severity::Damage => "DAMAGE",
        };
        let (path, offset) = (finding.path.display(), finding.offset);
        let (found, expected) = (&finding.found, &finding.expected);
        writeln!(
            out,
            "{word}: {path}, byte {offset}: found {found}; expected {expected}"
        )?;
    }
    // Do not count unfinished writes: the node repairs them at its next start.
    let findings = seen.all().filter(|it| it.severity > Severity::Unfinished);
    let unsound = seen
        .databases
        .values()
        .filter(|it| matches!(it.integrity, Some(Integrity::Corrupt { .. })));
    writeln!(
        out,
        "{} of node {}: {}, {}",
        match seen.identity.role {
            Role::Primary => "voter",
            Role::Replica => "replica",
        },
        seen.identity.node,
        counted(seen.databases.len() as u64, "database"),
        counted((findings.count() + unsound.count()) as u64, "finding")
    )?;
    Ok(())
}
