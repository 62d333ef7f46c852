//! Formats a cell's members as the table that `tidemark voters status` prints.

use std::time::Duration;

use tidemark_protocol::NodeId;
use tidemark_protocol::cell::{CellMember, CellStatus};

use super::{regions, short};
use crate::output::{blank_table, render_table};

/// A member last seen more recently than this (several heartbeats) is shown as seen "now".
const RECENT_CONTACT_MAX: Duration = Duration::from_secs(1);

/// Formats a table of the cell's members, followed by the cell's state and warnings.
pub(super) fn show(cell: &CellStatus, seen_by: NodeId, leading: bool) -> String {
    let mut table = blank_table();
    table.set_header(["node", "part", "region", "url", "behind", "last heard of"]);
    for member in &cell.members {
        table.add_row([
            short(member.node),
            role(cell, member).to_owned(),
            member
                .region
                .as_ref()
                .map_or("?".to_owned(), ToString::to_string),
            member.url.clone(),
            lag_text(cell, member),
            last_contact(cell, member),
        ]);
    }
    let number = |index: Option<u64>| index.map_or("none".to_owned(), |index| index.to_string());
    let mut text = format!(
        "{}\nterm {}, committed {}, applied {}, log {} KiB",
        render_table(table),
        cell.term,
        number(cell.committed),
        number(cell.applied),
        cell.log_bytes >> 10,
    );
    if !leading {
        text += &format!(
            "\nas node {} sees it, which does not lead: how far the others are only the leader knows",
            short(seen_by)
        );
    }
    if cell.changing {
        text += "\na change of the members is on its way";
    }
    let voters = cell.members.iter().filter(|member| member.voter).count();
    if voters > 0 && voters % 2 == 0 {
        text += &format!(
            "\n{voters} voters survive the loss of no more than {}: have 1, 3 or 5",
            voters / 2 - 1
        );
    }
    for line in regions::remarks(cell) {
        text += "\n";
        text += &line;
    }
    text + "\n"
}

fn role(cell: &CellStatus, member: &CellMember) -> &'static str {
    if cell.leader == Some(member.node) {
        "leader"
    } else if member.voter {
        "follower"
    } else {
        "joining"
    }
}

fn lag_text(cell: &CellStatus, member: &CellMember) -> String {
    match member.behind {
        _ if cell.leader == Some(member.node) => String::new(),
        Some(0) => "nothing".to_owned(),
        Some(1) => "1 entry".to_owned(),
        Some(entries) => format!("{entries} entries"),
        None => "?".to_owned(),
    }
}

fn last_contact(cell: &CellStatus, member: &CellMember) -> String {
    match member.silent_ms.map(Duration::from_millis) {
        _ if cell.leader == Some(member.node) => String::new(),
        Some(silent) if silent < RECENT_CONTACT_MAX => "now".to_owned(),
        Some(silent) => format!("{} s ago", silent.as_secs()),
        None => "?".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_protocol::{Incarnation, Term};

    use super::*;

    #[test]
    fn table_shows_leader_lag_and_an_even_count_of_voters() {
        let member = |node: u64, voter, behind| CellMember {
            node: NodeId(node),
            incarnation: Incarnation(node.into()),
            url: format!("http://voter-{node}"),
            voter,
            matched: Some(7),
            behind: Some(behind),
            silent_ms: Some(5_000 * (node - 1)),
            region: None,
            lead_in: None,
            outside: Vec::new(),
        };
        let cell = CellStatus {
            term: Term(3),
            leader: Some(NodeId(1)),
            members: vec![
                member(1, true, 0),
                member(2, true, 0),
                member(0xc, false, 12),
            ],
            changing: false,
            committed: Some(19),
            applied: Some(19),
            log_bytes: 4096,
            round_trips: Vec::new(),
        };
        let text = show(&cell, NodeId(1), true);
        for expected in [
            "leader",
            "joining",
            "12 entries",
            "5 s ago",
            "term 3, committed 19, applied 19, log 4 KiB",
            "2 voters survive the loss of no more than 0",
        ] {
            assert!(text.contains(expected), "{expected} in\n{text}");
        }
    }
}
