//! The catalogue's table `members`: the present and former voters of the cell.

use tidemark_protocol::{Incarnation, NodeId, Region, Statement, Value};

use crate::settings::{REGION, set_setting};
use crate::sql::{as_text, statement, text};

pub(crate) const SCHEMA: &str = "\
CREATE TABLE members(
  node TEXT PRIMARY KEY NOT NULL,
  incarnation TEXT NOT NULL,
  url TEXT NOT NULL,
  joined_at TEXT NOT NULL,
  left_at TEXT
) STRICT, WITHOUT ROWID;";

const INSERT: &str = "INSERT INTO members(node, incarnation, url, joined_at) VALUES (?, ?, ?, ?)";
const LEAVE: &str =
    "UPDATE members SET left_at = coalesce(left_at, ?) WHERE node = ? AND left_at IS NULL";
const LEAVE_ALL: &str = "UPDATE members SET left_at = coalesce(left_at, ?) WHERE node <> ?";
const REPLACE: &str =
    "INSERT OR REPLACE INTO members(node, incarnation, url, joined_at) VALUES (?, ?, ?, ?)";

/// A node that is, or was, a member of the cell. Rows stay for ever: an id is never used again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberEntry {
    /// The node.
    pub node: NodeId,
    /// The random identity of the node's data directory.
    pub incarnation: Incarnation,
    /// The node's base URL when it joined.
    pub url: String,
    /// The time when the node asked to join, in ISO 8601 with milliseconds and `Z`.
    pub joined_at: String,
    /// The time when the node's removal was requested, in the format of `joined_at`.
    pub left_at: Option<String>,
}

pub(crate) fn member(row: &[Value]) -> Option<MemberEntry> {
    let [node, incarnation, url, joined_at, left_at] = row else {
        return None;
    };
    Some(MemberEntry {
        node: NodeId(u64::from_str_radix(&as_text(node)?, 16).ok()?),
        incarnation: as_text(incarnation)?.parse().ok()?,
        url: as_text(url)?,
        joined_at: as_text(joined_at)?,
        left_at: as_text(left_at),
    })
}

fn insert(sql: &str, node: NodeId, incarnation: Incarnation, url: &str, now: &str) -> Statement {
    statement(sql, [text(node), text(incarnation), text(url), text(now)])
}

pub fn set_region(member: Incarnation, region: &Region) -> Statement {
    set_setting(REGION, member, region)
}

/// Returns the statement that records a new member.
pub fn join(node: NodeId, incarnation: Incarnation, url: &str, now: &str) -> Statement {
    insert(INSERT, node, incarnation, url, now)
}

/// Returns the statement that records when a member left, unless that is on record.
pub fn leave(node: NodeId, now: &str) -> Statement {
    statement(LEAVE, [text(now), text(node)])
}

/// Returns the statements that record one node as a member, and all others as having left.
pub fn replace_all(node: NodeId, incarnation: Incarnation, url: &str, now: &str) -> Vec<Statement> {
    vec![
        statement(LEAVE_ALL, [text(now), text(node)]),
        insert(REPLACE, node, incarnation, url, now),
    ]
}
