//! The catalogue's table `members`: every incarnation that ever was in the cell.
//!
//! The membership forgets who left; this table does not, so that no id is used twice. The first leader
//! writes the first members with the catalogue itself; later a row comes before the membership has the
//! node, and `left_at` before it lacks the node. A member's region is a setting, see [`super::placement`].

use tidemark_consensus::MemberStatus;
use tidemark_host::timestamp;
use tidemark_protocol::catalogue::REGION;
use tidemark_protocol::cell::{CellRefusal, CellRefusalCode, JoinRequest};
use tidemark_protocol::{Failure, Incarnation, NodeId, Region, Statement, Term, Value};

use crate::cell::Primary;
use crate::error::PrimaryError;

const INSERT: &str = "INSERT INTO members(node, incarnation, url, joined_at) VALUES (?, ?, ?, ?)";
const LEAVE: &str =
    "UPDATE members SET left_at = coalesce(left_at, ?) WHERE node = ? AND left_at IS NULL";

const LEAVE_ALL: &str = "UPDATE members SET left_at = coalesce(left_at, ?) WHERE node <> ?";
const REPLACE: &str =
    "INSERT OR REPLACE INTO members(node, incarnation, url, joined_at) VALUES (?, ?, ?, ?)";

/// What puts the members of a new cell on record.
pub(crate) fn first_members(members: &[MemberStatus], now: &str) -> Vec<Statement> {
    let insert = |member: &MemberStatus| {
        let incarnation = member.incarnation.to_string();
        insert(member.node, incarnation, member.address.clone(), now)
    };
    members.iter().map(insert).collect()
}

fn insert(node: NodeId, incarnation: String, url: String, now: &str) -> Statement {
    Statement {
        sql: INSERT.to_owned(),
        params: vec![
            Value::Text(node.to_string()),
            Value::Text(incarnation),
            Value::Text(url),
            Value::Text(now.to_owned()),
        ],
    }
}

/// What puts a member's region on record.
pub(super) fn set_region(member: Incarnation, region: &Region) -> Statement {
    Statement {
        sql: "INSERT OR REPLACE INTO settings(key, value) VALUES (?, ?)".to_owned(),
        params: vec![
            Value::Text(format!("{REGION}{member}")),
            Value::Text(region.to_string()),
        ],
    }
}

impl Primary {
    /// Puts a node that asks to join on record, with its region, or refuses it: its id was another's.
    pub(super) async fn record_join(
        &self,
        request: &JoinRequest,
        term: Term,
    ) -> Result<(), CellRefusal> {
        let refused = |why: String| Err(CellRefusal::new(CellRefusalCode::IdUsed, why));
        let node = request.node;
        let region = request.region.iter();
        let region = region.map(|region| set_region(request.incarnation, region));
        let mut statements: Vec<_> = region.collect();
        let catalogue = self.catalogue();
        match catalogue.as_ref().and_then(|known| known.member(node)) {
            Some(entry) if entry.incarnation != request.incarnation => refused(format!(
                "id {node} is incarnation {}, this node is {}: take a new id",
                entry.incarnation, request.incarnation
            )),
            Some(entry) => match &entry.left_at {
                Some(when) => refused(format!(
                    "node {node} was removed at {when}: ids are not used again, take a new one and an \
                     empty directory"
                )),
                None if statements.is_empty() => Ok(()),
                None => self.write_record(statements, term).await,
            },
            None => {
                let now = self.timestamp();
                let incarnation = request.incarnation.to_string();
                statements.push(insert(node, incarnation, request.url.clone(), &now));
                self.write_record(statements, term).await
            }
        }
    }

    /// Puts on record that this node is the only member.
    pub(crate) async fn record_alone(&self, term: Term) -> Result<(), PrimaryError> {
        let now = self.timestamp();
        let (node, member) = self.config.this_member();
        let leave = Statement {
            sql: LEAVE_ALL.to_owned(),
            params: vec![Value::Text(now.clone()), Value::Text(node.to_string())],
        };
        let join = Statement {
            sql: REPLACE.to_owned(),
            ..insert(node, member.incarnation.to_string(), member.address, &now)
        };
        let region = set_region(member.incarnation, &self.config.region);
        let written = self
            .write_catalogue(vec![leave, join, region], None, term)
            .await;
        written.map_err(|failure| PrimaryError::Catalogue(failure.to_string()))?;
        self.refresh_catalogue().await
    }

    /// Puts on record that a node leaves.
    pub(super) async fn record_leave(&self, node: NodeId, term: Term) -> Result<(), CellRefusal> {
        let leave = Statement {
            sql: LEAVE.to_owned(),
            params: vec![Value::Text(self.timestamp()), Value::Text(node.to_string())],
        };
        self.write_record(vec![leave], term).await
    }

    pub(super) async fn write_record(
        &self,
        statements: Vec<Statement>,
        term: Term,
    ) -> Result<(), CellRefusal> {
        let written = self.write_catalogue(statements, None, term).await;
        written.map_err(|failure| not_recorded(&failure))?;
        let refreshed = self.refresh_catalogue().await;
        refreshed.map_err(|error| CellRefusal::new(CellRefusalCode::Internal, error.to_string()))
    }

    pub(crate) fn timestamp(&self) -> String {
        timestamp(self.environment.clock.unix_ms())
    }
}

fn not_recorded(failure: &Failure) -> CellRefusal {
    // Asked again, it finds out what became of it.
    let code = if failure.kind.retryable() {
        CellRefusalCode::TimedOut
    } else {
        CellRefusalCode::Internal
    };
    CellRefusal::new(code, format!("the members' record: {failure}"))
}
