//! Reads history that this voter lacks from the other voters of its cell: `POST /tidemark/v1/cell/past/member`.
//!
//! A voter may lack history because it has not backfilled a gap yet, its recording is paused, its files are corrupt, or its retention
//! is shorter than the others'.

use std::time::Duration;

use bytes::Bytes;
use tidemark_history::Peer;
use tidemark_protocol::{Failure, FailureKind};

use super::CellHistory;
use super::remote::PastRequest;

pub(super) const MEMBER_PATH: &str = "/tidemark/v1/cell/past/member";
/// The timeout for probing whether a member has the data. It is short, because other members are tried afterwards.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The other members of the cell, as a fallback after a read of this voter's own history has failed.
#[derive(Debug)]
pub(super) struct Members {
    peers: Vec<Peer>,
    own_failure: Failure,
    /// False if this voter has fetched all history that the members had. An unreachable member can then be ignored.
    may_have_more: bool,
}

impl Members {
    pub(super) fn new(history: &dyn CellHistory, own_failure: Failure) -> Self {
        Self {
            peers: history.members(),
            own_failure,
            may_have_more: history.archive().ok().is_none_or(|it| it.may_lack_states()),
        }
    }

    /// Returns the answer of the first member that has one. The order is fixed, so that one member sends all parts.
    pub(super) async fn ask(
        &self,
        question: &PastRequest,
        limit: Duration,
    ) -> Result<Bytes, Failure> {
        let mut failure = self.own_failure.clone();
        let Some(probe) = question.probe() else {
            return Err(failure);
        };
        for peer in &self.peers {
            let probed = peer.post(MEMBER_PATH, probe.encode(), PROBE_TIMEOUT).await;
            let may_have_it = probed.is_ok() || self.may_have_more;
            let answer = match probed {
                Ok(_) => peer.post(MEMBER_PATH, question.encode(), limit).await,
                refused => refused,
            };
            match answer {
                Ok(answer) => return Ok(answer),
                Err(away) if may_have_it && away.kind != FailureKind::BadRequest => {
                    let text = format!(
                        "a voter lacks that part of the history, and cannot get it from another now: {away}. Try again"
                    );
                    failure = Failure::unavailable(text);
                }
                Err(_) => {}
            }
        }
        Err(failure)
    }
}
