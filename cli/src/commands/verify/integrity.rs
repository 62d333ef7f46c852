//! Has one node run SQLite's integrity check on each database. Copies with one checksum have the same pages, so one stands for all.

use std::cmp::Reverse;

use tidemark_client::Integrity;
use tidemark_engine::VERIFY_TIMEOUT as CHECK_TIMEOUT;
use tidemark_host::Deadline;
use tidemark_protocol::FailureKind;
use tidemark_recovery::verify::request_name;
use tokio::time::timeout;

use super::copies::Copy;
use super::{Database, Node, VERIFY_TIMEOUT};

const TOO_OLD: &str =
    "the node is older than 0.5.0 and has no such check; name an upgraded node with --url";

/// Asks nodes for checks, and remembers which of them cannot run any.
pub(super) struct Checker<'n> {
    nodes: &'n [Node],
    /// For each node, the reason why it is not asked again.
    unable: Vec<Option<String>>,
}

impl<'n> Checker<'n> {
    pub(super) fn new(nodes: &'n [Node]) -> Self {
        let unable = vec![None; nodes.len()];
        Self { nodes, unable }
    }

    /// Asks the nodes with an intact copy in turn, until one finishes the check or has spent long on it. Returns `None` if none
    /// has such a copy any more.
    pub(super) async fn check(&mut self, database: &Database) -> Option<Integrity> {
        let deadline = Deadline::after(CHECK_TIMEOUT / 2);
        let mut incomplete = None;
        for index in self.holders(database) {
            match self.ask(index, database).await {
                Some(Integrity::Incomplete { reason }) => {
                    let reason = format!("at {}, {reason}", self.nodes[index].url);
                    // What a node has tried says more than that another cannot try.
                    if incomplete.is_none() || self.unable[index].is_none() {
                        incomplete = Some(Integrity::Incomplete { reason });
                    }
                }
                None => {}
                finished => return finished,
            }
            if deadline.has_passed() {
                break;
            }
        }
        incomplete
    }

    /// Returns the nodes with an intact copy: the newest copies first, and among those the nodes that have the least to do.
    fn holders(&self, database: &Database) -> Vec<usize> {
        let mut holders = Vec::new();
        for (index, (node, copy)) in self.nodes.iter().zip(&database.copies).enumerate() {
            if let Copy::Verified(found) = copy
                && found.intact
            {
                let age = Reverse((found.position.epoch, found.position.seq));
                holders.push((age, node.status.leading, !node.is_voter(), index));
            }
        }
        holders.sort_unstable();
        holders.into_iter().map(|(.., index)| index).collect()
    }

    /// Returns `None` if the database was deleted meanwhile.
    async fn ask(&mut self, index: usize, database: &Database) -> Option<Integrity> {
        let unable = &mut self.unable[index];
        if let Some(reason) = unable.clone() {
            return Some(Integrity::Incomplete { reason });
        }
        let (client, name) = (&self.nodes[index].client, request_name(database.id));
        let reason = match timeout(VERIFY_TIMEOUT, client.check_integrity(&name)).await {
            Ok(Ok(Some(integrity))) => return Some(integrity),
            Ok(Err(error)) if error.kind() == Some(FailureKind::NoDatabase) => return None,
            Ok(Err(error)) => error.to_string(),
            Ok(Ok(None)) => unable.insert(TOO_OLD.to_owned()).clone(),
            Err(_elapsed) => unable.insert("no answer came in time".to_owned()).clone(),
        };
        Some(Integrity::Incomplete { reason })
    }
}
