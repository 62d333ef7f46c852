//! Asks a restored cell whether its history went through the states of copies that are older than what it began with.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use tidemark_host::Connector;
use tidemark_protocol::catalogue::AncestryQuery;
use tidemark_protocol::{DatabaseId, with_causes};
use tidemark_replication::stream::{Lineage, ancestry};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use crate::core::Core;
use crate::lost::Lost;
use crate::upstream::Upstream;

/// Time for the answer to one message.
const ANSWER_WAIT: Duration = Duration::from_secs(60);

/// The node that is asked, and the way to it.
#[derive(Clone, Copy)]
pub(crate) struct Witness<'a> {
    pub(crate) connector: &'a dyn Connector,
    pub(crate) upstream: &'a Upstream,
}

impl Witness<'_> {
    /// Returns the databases whose states it confirms. A failure confirms no more of them.
    pub(crate) async fn confirms(
        self,
        core: &Core,
        questions: &[AncestryQuery],
    ) -> HashSet<DatabaseId> {
        let mut confirmed = HashSet::new();
        if !questions.is_empty()
            && let Err(error) = self.ask(core, questions, &mut confirmed).await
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
        core: &Core,
        questions: &[AncestryQuery],
        confirmed: &mut HashSet<DatabaseId>,
    ) -> Result<(), Lost> {
        let slow = |doing, wait| move |_| Lost::Slow { doing, wait };
        let wait = core.config.connect_wait;
        let io = timeout(wait, self.connector.connect(&self.upstream.address)).await;
        let io = io.map_err(slow("connecting", wait))?;
        let io = io.map_err(Lost::Connect)?;
        let url = format!("{}{}", self.upstream.stream_url, ancestry::PATH_SUFFIX);
        let mut request = url.into_client_request()?;
        let secret = core.config.cluster_secret.shown();
        request.headers_mut().extend(secret);
        let limits = WebSocketConfig::default()
            .max_message_size(Some(ancestry::MESSAGE_BYTES_MAX))
            .max_frame_size(Some(ancestry::MESSAGE_BYTES_MAX));
        let handshake = tokio_tungstenite::client_async_with_config(request, io, Some(limits));
        let opened = timeout(wait, handshake).await;
        let (mut socket, _) = opened.map_err(slow("the handshake", wait))??;
        for questions in questions.chunks(ancestry::QUERIES_MAX) {
            let round = async {
                let message = Message::Binary(ancestry::encode_queries(questions).into());
                socket.send(message).await?;
                while let Some(message) = socket.next().await {
                    if let Message::Binary(bytes) = message? {
                        return Ok(ancestry::decode_answers(&bytes));
                    }
                }
                Ok::<_, Lost>(None)
            };
            let answers = timeout(ANSWER_WAIT, round).await;
            let answers = answers.map_err(slow("the lookup", ANSWER_WAIT))??;
            let Some(answers) = answers.filter(|all| all.len() == questions.len()) else {
                let complaint = "it did not answer every question".to_owned();
                return Err(Lost::Protocol { complaint });
            };
            for (question, answer) in questions.iter().zip(answers) {
                if answer == Lineage::Contains {
                    confirmed.insert(question.database);
                }
            }
        }
        Ok(())
    }
}
