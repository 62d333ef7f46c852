//! Checks whether a database state from before a cell's recovery is an ancestor of the current state.
//!
//! A recovery starts a new epoch, and the catalogue records where the old epoch ended. Comparing sequence numbers with that end is
//! not enough: the majority may have written a different timeline while the restored voter was partitioned. So the state is looked up
//! in the history (the archive of past states), which holds the timeline that was kept.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::response::Response;
use tidemark_catalogue::epoch_ends::AncestryQuery;
use tidemark_net::AuthorizedPeer;
use tokio::time::timeout;

use super::Shipper;
use crate::stream::{Lineage, ancestry};

/// The most answers in the cache. At this number the cache is emptied.
const ANSWERS_MAX: usize = 4096;
/// The time for a replica's next queries to arrive, be looked up and be answered.
const ROUND_TIMEOUT: Duration = Duration::from_secs(60);

impl Shipper {
    /// Looks up a state from before a restore in the history. The caller sets the deadline.
    pub async fn ancestry(&self, query: AncestryQuery) -> Lineage {
        let cached = self.ancestry_cache.lock().get(&query).copied();
        if let Some(cached) = cached {
            return cached;
        }
        let lookup = self
            .source
            .went_through(query.database, query.state, Some(query.end));
        let answer = Lineage::from(lookup.await);
        // Cache only definite answers, which never change. An unknown state may be found when the history grows.
        if answer != Lineage::Unknown {
            let mut answers = self.ancestry_cache.lock();
            if answers.len() >= ANSWERS_MAX {
                answers.clear();
            }
            answers.insert(query, answer);
        }
        answer
    }

    /// Accepts a replica's WebSocket for ancestry queries, and answers them until the replica has no more.
    pub fn accept_ancestry(
        self: Arc<Self>,
        mut admitted: AuthorizedPeer,
        upgrade: WebSocketUpgrade,
    ) -> Response {
        let serve = move |mut socket: WebSocket| async move {
            let rounds = async {
                while let Ok(Some(())) =
                    timeout(ROUND_TIMEOUT, self.answer_queries(&mut socket)).await
                {}
            };
            tokio::select! {
                () = rounds => {}
                () = self.stop.cancelled() => {}
                () = admitted.revoked() => {}
            }
        };
        upgrade
            .max_message_size(ancestry::MESSAGE_BYTES_MAX)
            .max_frame_size(ancestry::MESSAGE_BYTES_MAX)
            .on_upgrade(serve)
    }

    /// Answers one message. Returns `None` when the connection has ended.
    async fn answer_queries(&self, socket: &mut WebSocket) -> Option<()> {
        let queries = match socket.recv().await?.ok()? {
            Message::Binary(bytes) => ancestry::decode_queries(&bytes)?,
            Message::Ping(_) | Message::Pong(_) => return Some(()),
            Message::Text(_) | Message::Close(_) => return None,
        };
        let mut answers = Vec::with_capacity(queries.len());
        for query in queries {
            answers.push(self.ancestry(query).await);
        }
        let message = Message::Binary(ancestry::encode_answers(&answers).into());
        socket.send(message).await.ok()
    }
}
