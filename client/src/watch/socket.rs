//! The task that runs the WebSocket shared by a session's live queries (watches).
//!
//! The task starts with the first watch. It exits when the last watch is dropped, or on a fatal error, which all watches receive. It
//! connects through the HTTP client, so the same TLS and proxy settings apply.
//!
//! After a disconnect it resumes from the session's newest bookmark, so results never go back in time.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use parking_lot::Mutex;
use reqwest::header::{CONNECTION, HeaderValue, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE};
use reqwest::{Method, Response, StatusCode, Upgraded};
use tidemark_protocol::changes::StreamError;
use tidemark_protocol::live::{ClientMessage, ServerMessage};
use tidemark_protocol::{Statement, with_causes};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error as SocketError, Message};

use super::Latest;
use super::watches::{Entry, Watches};
use crate::client::Client;
use crate::error::Error;
use crate::reconnect::{self, Connected, Disconnect, IDLE_TIMEOUT, Reconnect};
use crate::session_state::SessionState;
use crate::target::Target;
use crate::transport::{Call, Effect};

/// The WebSocket read buffer size. The library's default is 16 times larger, too much for a program with many sessions.
const READ_BUFFER_BYTES: usize = 8 << 10;

/// A session's handle to its socket task, if one is running.
#[derive(Debug)]
pub(crate) struct SharedSocket {
    pub(super) target: Target,
    pub(super) state: Arc<SessionState>,
    handle: Mutex<Handle>,
}

#[derive(Debug, Default)]
struct Handle {
    last_id: u64,
    /// The task's command queue. It needs no limit: each watch sends only one `Add` and one `Remove`.
    commands: Option<mpsc::WeakUnboundedSender<Command>>,
}

#[derive(Debug)]
enum Command {
    Add(u64, Entry),
    Remove(u64),
}

/// Keeps a watch on the socket, and the task running.
pub(super) struct Registration {
    id: u64,
    commands: mpsc::UnboundedSender<Command>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        // Sending fails only if the task has exited, and then there is nothing to remove.
        let _ = self.commands.send(Command::Remove(self.id));
    }
}

impl SharedSocket {
    pub(crate) fn new(target: Target, state: Arc<SessionState>) -> Self {
        Self {
            target,
            state,
            handle: Mutex::default(),
        }
    }

    pub(super) fn register(
        self: &Arc<Self>,
        statement: Statement,
        every: Option<Duration>,
    ) -> (Registration, watch::Receiver<Latest>) {
        let (sender, latest) = watch::channel(Latest::default());
        let mut handle = self.handle.lock();
        handle.last_id += 1;
        let id = handle.last_id;
        let mut add = Command::Add(id, Entry::new(statement, every, sender));
        if let Some(commands) = handle.commands.as_ref().and_then(|weak| weak.upgrade()) {
            match commands.send(add) {
                Ok(()) => return (Registration { id, commands }, latest),
                Err(unsent) => add = unsent.0,
            }
        }
        let (commands, receiver) = mpsc::unbounded_channel();
        handle.commands = Some(commands.downgrade());
        let mut task = Task {
            reconnect: Reconnect::new(&self.target),
            shared: Arc::clone(self),
            commands: receiver,
            watches: Watches::default(),
            retry_at: None,
            stale_nodes: 0,
        };
        task.handle(add);
        tokio::spawn(task.run());
        (Registration { id, commands }, latest)
    }
}

struct Task {
    shared: Arc<SharedSocket>,
    commands: mpsc::UnboundedReceiver<Command>,
    reconnect: Reconnect,
    watches: Watches,
    /// The time when postponed watches are sent again.
    retry_at: Option<Instant>,
    /// How many stale nodes in a row the task has disconnected from.
    stale_nodes: usize,
}

impl Task {
    async fn run(mut self) {
        if let Err(error) = self.stay_connected().await {
            self.commands.close();
            while let Some(command) = self.commands.recv().await {
                self.handle(command);
            }
            self.watches.end(&error);
        }
    }

    /// Returns when no watch is left.
    async fn stay_connected(&mut self) -> Result<(), Error> {
        let client = self.shared.target.client().clone();
        let path = reconnect::path(&self.shared.target, "live")?;
        loop {
            tokio::select! {
                command = self.commands.recv() => match command {
                    Some(command) => self.handle(command),
                    None => return Ok(()),
                },
                connected = self.reconnect.connect(|| call(&client, &path)) => match connected? {
                    Connected::NotYet(reason) => self.watches.set_stale(&reason),
                    Connected::Yes(response) => match self.serve(&client, response).await {
                        Ok(()) => return Ok(()),
                        Err(broken) => self.reconnect.on_disconnect(broken)?,
                    },
                },
            }
        }
    }

    /// Uses one connection until it breaks, or no watch is left.
    async fn serve(&mut self, client: &Client, response: Response) -> Result<(), Disconnect> {
        let (mut sink, mut incoming) = upgrade(client, response).await?.split();
        // Writing must not hold up reading, or both sides could wait for each other.
        let (outbox, mut unsent) = mpsc::channel::<Vec<ClientMessage>>(1);
        let mut writing = pin!(async move {
            while let Some(messages) = unsent.recv().await {
                for message in messages {
                    let text = serde_json::to_string(&message).expect("a message is plain JSON");
                    // Ignore write errors: the reader also detects a broken connection, and first gets the node's error message.
                    let _ = sink.feed(Message::text(text)).await;
                }
                let _ = sink.flush().await;
            }
        });
        let state = Arc::clone(&self.shared.state);
        let mut bookmarks = state.subscribe();
        let mut due = vec![ClientMessage::Hello {
            token: None,
            values: Some("exact".to_owned()),
        }];
        let mut received = Instant::now();
        self.watches.start_over();
        loop {
            if due.is_empty() {
                due = self.watches.outgoing(state.bookmark());
            }
            tokio::select! {
                () = &mut writing => return Err(Disconnect::closed()),
                Ok(permit) = outbox.reserve(), if !due.is_empty() => permit.send(std::mem::take(&mut due)),
                command = self.commands.recv() => match command {
                    Some(command) => self.handle(command),
                    None => return Ok(()),
                },
                Ok(()) = bookmarks.changed() => {}
                message = incoming.next() => match message {
                    Some(Ok(Message::Text(text))) => {
                        received = Instant::now();
                        self.take(serde_json::from_str(&text).map_err(Disconnect::unreadable)?)?;
                    }
                    None | Some(Ok(Message::Close(_))) => return Err(Disconnect::closed()),
                    Some(Ok(_)) => {}
                    Some(Err(SocketError::Capacity(error))) => return Err(Disconnect::unreadable(error)),
                    Some(Err(error)) => return Err(Disconnect::Cut(error.to_string())),
                },
                () = sleep_until(self.retry_at.unwrap_or(received)), if self.retry_at.is_some() => {
                    self.retry_at = None;
                    self.watches.retry_postponed();
                }
                () = sleep_until(received + IDLE_TIMEOUT) => return Err(Disconnect::silence()),
            }
        }
    }

    fn handle(&mut self, command: Command) {
        match command {
            Command::Add(id, entry) => self.watches.add(id, entry),
            Command::Remove(id) => self.watches.remove(id),
        }
    }

    fn take(&mut self, message: ServerMessage) -> Result<(), Disconnect> {
        match message {
            ServerMessage::State {
                bookmark,
                answers,
                stale,
            } => {
                // Update the session first: a request that follows an answer must not read an older state.
                let own = answers.iter().filter_map(|answer| answer.bookmark);
                for bookmark in own.chain([bookmark]) {
                    self.shared.state.observe(&bookmark.to_string());
                }
                let is_newer = self.watches.apply(bookmark, answers, stale.as_deref());
                if stale.is_none() {
                    self.reconnect.record_message(is_newer);
                    self.stale_nodes = 0;
                }
            }
            ServerMessage::Stale { message } => {
                self.reconnect.record_stale();
                self.watches.set_stale(&message);
                // Try another node. If all are stale, stay connected until the next heartbeat, so that new watches still get a result.
                let nodes = self.shared.target.client().nodes().count();
                self.stale_nodes = (self.stale_nodes + 1) % (nodes + 1);
                if nodes > 1 && self.stale_nodes > 0 {
                    return Err(Disconnect::stale(&message));
                }
            }
            ServerMessage::Error {
                id,
                status,
                code,
                kind,
                message,
            } => {
                let error = reconnect::error_of(StreamError {
                    status,
                    code,
                    kind,
                    message,
                });
                let Some(id) = id else {
                    return Err(Disconnect::Failed(error));
                };
                if self.watches.on_watch_error(id, error) {
                    let (_, pause) = self.shared.target.client().backoff();
                    self.retry_at.get_or_insert(Instant::now() + pause);
                }
            }
            ServerMessage::Other => {}
        }
        Ok(())
    }
}

fn call(client: &Client, path: &str) -> Call {
    let mut call = client.new_call(Method::GET, path.to_owned(), Effect::None);
    let key = HeaderValue::try_from(generate_key()).expect("base64 fits a header");
    call.headers.extend([
        (CONNECTION, HeaderValue::from_static("upgrade")),
        (UPGRADE, HeaderValue::from_static("websocket")),
        (SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13")),
        (SEC_WEBSOCKET_KEY, key),
    ]);
    call
}

async fn upgrade(
    client: &Client,
    response: Response,
) -> Result<WebSocketStream<Upgraded>, Disconnect> {
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let reason = "it is no WebSocket: check the URL, and that proxies pass upgrades on";
        return Err(Disconnect::unreadable(reason));
    }
    let upgraded = response.upgrade().await;
    let connection = upgraded.map_err(|error| Disconnect::Cut(with_causes(&error)))?;
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .max_message_size(Some(client.answer_bytes_max()))
        .max_frame_size(Some(client.answer_bytes_max()));
    Ok(WebSocketStream::from_raw_socket(connection, Role::Client, Some(config)).await)
}
