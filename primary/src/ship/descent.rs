//! Whether a restored cell builds on a state of an earlier epoch.
//!
//! The catalogue records where that epoch ended. A lower sequence number proves nothing: the state may be of another line, such
//! as the one that the majority continued while the restored voter was cut off. The history has the line that led to the end.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::{Message, WebSocket};
use parking_lot::{Mutex, MutexGuard};
use tidemark_archive::History;
use tidemark_protocol::stream::{Descent, Lineage};
use tidemark_protocol::with_causes;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::session::ShipContext;

/// Histories that are read at one time.
const LOOKS_MAX: usize = 2;
/// Answers that are remembered. At this number all are forgotten.
const KNOWN_MAX: usize = 4096;
/// Time for a replica's next questions to come, be looked up and be answered.
const ROUND_WAIT: Duration = Duration::from_secs(60);

/// The lookups of one node.
#[derive(Debug)]
pub(crate) struct Descents {
    turns: Arc<Semaphore>,
    /// Certain answers never change. Others may, when this node gets more of the history.
    known: Mutex<HashMap<Descent, Lineage>>,
}

impl Default for Descents {
    fn default() -> Self {
        Self {
            turns: Arc::new(Semaphore::new(LOOKS_MAX)),
            known: Mutex::default(),
        }
    }
}

impl Descents {
    fn known(&self) -> MutexGuard<'_, HashMap<Descent, Lineage>> {
        self.known.lock()
    }

    fn remember(&self, question: Descent, answer: Lineage) {
        let mut known = self.known();
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert(question, answer);
    }
}

impl ShipContext {
    /// Looks the state up in the history, on a thread for the disk. The caller sets the deadline.
    pub(crate) async fn descent(&self, question: Descent) -> Lineage {
        let known = self.descents.known().get(&question).copied();
        if let Some(known) = known {
            return known;
        }
        let Some(archive) = &self.archive else {
            return Lineage::Unknown;
        };
        let turn = Arc::clone(&self.descents.turns).acquire_owned().await;
        let look = move |history: &History| {
            // The thread goes on if the caller gives up, so it holds the turn.
            let _turn = turn;
            history.went_through(question.state, question.end)
        };
        let answer = match archive.read(question.database, look).await {
            Ok(Some(true)) => Lineage::Contains,
            Ok(Some(false)) => Lineage::Lacks,
            Ok(None) => return Lineage::Unknown,
            Err(error) => {
                let (database, error) = (question.database, with_causes(&error));
                tracing::warn!(%database, error, "cannot look up a state from before a restore");
                return Lineage::Unknown;
            }
        };
        self.descents.remember(question, answer);
        answer
    }
}

/// Answers a replica's questions until it has no more.
pub(crate) async fn serve(context: Arc<ShipContext>, mut socket: WebSocket) {
    let rounds = async {
        while let Ok(Some(())) = timeout(ROUND_WAIT, round(&context, &mut socket)).await {}
    };
    tokio::select! {
        () = rounds => {}
        () = context.stop.cancelled() => {}
    }
}

/// Answers one message. `None`: the connection is at its end.
async fn round(context: &ShipContext, socket: &mut WebSocket) -> Option<()> {
    let questions = match socket.recv().await?.ok()? {
        Message::Binary(bytes) => Descent::decode(&bytes)?,
        Message::Ping(_) | Message::Pong(_) => return Some(()),
        Message::Text(_) | Message::Close(_) => return None,
    };
    let mut answers = Vec::with_capacity(questions.len());
    for question in questions {
        answers.push(context.descent(question).await);
    }
    let message = Message::Binary(Descent::encode_answers(&answers).into());
    socket.send(message).await.ok()
}
