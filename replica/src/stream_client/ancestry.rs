//! Ancestry queries: checks whether a recovered cell's history contains the states of copies older than its restore point.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use tidemark_catalogue::epoch_ends::AncestryQuery;
use tidemark_host::Connector;
use tidemark_protocol::{LocalId, with_causes};
use tidemark_replication::stream::{Lineage, ancestry};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use super::error::{ConnectionError, within};
use crate::config::CONNECT_TIMEOUT;
use crate::state::ReplicaState;
use crate::upstream::Upstream;

/// The timeout for the reply to one batch of queries.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends ancestry queries to one node.
#[derive(Clone, Copy)]
pub(crate) struct AncestryClient<'a> {
    pub(crate) connector: &'a dyn Connector,
    pub(crate) upstream: &'a Upstream,
}

impl AncestryClient<'_> {
    /// Returns the databases whose states are in the cell's history. After an error, only those confirmed so far.
    pub(crate) async fn find_ancestors(
        self,
        state: &ReplicaState,
        queries: &[AncestryQuery],
    ) -> HashSet<LocalId> {
        let mut confirmed = HashSet::new();
        if !queries.is_empty()
            && let Err(error) = self.ask(state, queries, &mut confirmed).await
        {
            tracing::warn!(
                error = with_causes(&error),
                "the restored cell does not say whether it builds on the copies here, so they are set aside"
            );
        }
        confirmed
    }

    async fn ask(
        self,
        state: &ReplicaState,
        queries: &[AncestryQuery],
        confirmed: &mut HashSet<LocalId>,
    ) -> Result<(), ConnectionError> {
        let connecting = self.connector.connect(&self.upstream.address);
        let io = within(CONNECT_TIMEOUT, "connecting", connecting).await?;
        let io = io.map_err(ConnectionError::Connect)?;
        let url = format!("{}{}", self.upstream.stream_url, ancestry::PATH_SUFFIX);
        let mut request = url.into_client_request()?;
        let secret = state.config.cluster_secret.auth_header();
        request.headers_mut().extend(secret);
        let limits = WebSocketConfig::default()
            .max_message_size(Some(ancestry::MESSAGE_BYTES_MAX))
            .max_frame_size(Some(ancestry::MESSAGE_BYTES_MAX));
        let handshake = tokio_tungstenite::client_async_with_config(request, io, Some(limits));
        let (mut socket, _) = within(CONNECT_TIMEOUT, "the handshake", handshake).await??;
        for queries in queries.chunks(ancestry::QUERIES_MAX) {
            let round = async {
                let message = Message::Binary(ancestry::encode_queries(queries).into());
                socket.send(message).await?;
                while let Some(message) = socket.next().await {
                    if let Message::Binary(bytes) = message? {
                        return Ok(ancestry::decode_answers(&bytes));
                    }
                }
                Ok::<_, ConnectionError>(None)
            };
            let answers = within(REPLY_TIMEOUT, "the lookup", round).await??;
            let Some(answers) = answers.filter(|all| all.len() == queries.len()) else {
                let problem = "it did not answer every question".to_owned();
                return Err(ConnectionError::Protocol(problem));
            };
            for (query, answer) in queries.iter().zip(answers) {
                if answer == Lineage::Contains {
                    confirmed.insert(query.database);
                }
            }
        }
        Ok(())
    }
}
