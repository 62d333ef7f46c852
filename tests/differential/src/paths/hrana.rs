//! A stream of libSQL's remote protocol, Hrana 3, over HTTP or a WebSocket.

use anyhow::{Context, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value as Json, json};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async_with_config};

use super::{Database, Outcome, Path, blob, list, lists, text};
use crate::oracle::Answer;
use crate::program::{Statement, Value};

type Socket = WebSocketStream<MaybeTlsStream<TcpStream>>;

/// A stream, which opens with its first request.
pub(crate) struct Stream {
    path: Path,
    database: Database,
    baton: Json,
    socket: Option<Socket>,
    /// The autocommit flag that the node reported after the last step.
    pub(super) is_autocommit: Option<bool>,
}

impl Stream {
    pub(crate) fn new(path: Path, database: Database) -> Self {
        Self {
            path,
            database,
            baton: Json::Null,
            socket: None,
            is_autocommit: None,
        }
    }

    /// Opens a stream over HTTP at the leader's state. Its baton has the bookmark, for which a replica then waits.
    pub(super) async fn at_newest_state(database: Database) -> anyhow::Result<Self> {
        let url = format!("{}/db/{}/v3/pipeline", database.node, database.name);
        let read =
            json!({ "type": "execute", "stmt": { "sql": "SELECT count(*) FROM sqlite_schema" } });
        let request = database
            .http
            .post(url)
            .header("x-d1-bookmark", "first-primary");
        let response = request
            .body(json!({ "requests": [read] }).to_string())
            .send()
            .await?;
        let baton = parse(&response.error_for_status()?.text().await?)?["baton"].take();
        Ok(Self {
            baton,
            ..Self::new(Path::Http, database)
        })
    }

    pub(super) async fn run(
        &mut self,
        statements: &[Statement],
        atomic: bool,
    ) -> anyhow::Result<Outcome> {
        let request = match statements {
            [text] if text.is_several() => json!({ "type": "sequence", "sql": text.sql }),
            [one] => json!({ "type": "execute", "stmt": statement(one) }),
            _ => batch(statements, atomic),
        };
        let requests = vec![request, json!({ "type": "get_autocommit" })];
        let replies = self.send(requests).await?;
        let [reply, state] = &replies[..] else {
            bail!("{} replies to 2 requests", replies.len());
        };
        let is_autocommit = state["response"]["is_autocommit"].as_bool();
        self.is_autocommit = Some(is_autocommit.with_context(|| format!("no state in {state}"))?);
        if let Some(error) = reply.get("error") {
            return Ok(Err(error_text(error)));
        }
        if reply["response"]["type"] == "sequence" {
            return Ok(Ok(vec![Answer::default()]));
        }
        let result = &reply["response"]["result"];
        if statements.len() == 1 {
            return Ok(Ok(vec![answer(result)?]));
        }
        let mut errors = list(&result["step_errors"])?.iter();
        if let Some(error) = errors.find(|error| !error.is_null()) {
            return Ok(Err(error_text(error)));
        }
        let results = list(&result["step_results"])?.iter();
        let own = results.skip(usize::from(atomic)).take(statements.len());
        Ok(Ok(own.map(answer).collect::<anyhow::Result<_>>()?))
    }

    /// Sends statements at once. Each runs by itself, even if an earlier one fails.
    pub(crate) async fn run_each(
        &mut self,
        texts: &[&str],
    ) -> anyhow::Result<Vec<Result<Answer, String>>> {
        let request = |sql| json!({ "type": "execute", "stmt": { "sql": sql } });
        let replies = self.send(texts.iter().map(request).collect()).await?;
        ensure!(replies.len() == texts.len(), "the node left out replies");
        let read = |reply: &Json| match reply.get("error") {
            Some(error) => Ok(Err(error_text(error))),
            None => answer(&reply["response"]["result"]).map(Ok),
        };
        replies.iter().map(read).collect()
    }

    pub(crate) async fn close(mut self) -> anyhow::Result<()> {
        let kind = match self.path == Path::Socket {
            true => "close_stream",
            false => "close",
        };
        let replies = self.send(vec![json!({ "type": kind })]).await?;
        let failed = replies.iter().any(|reply| reply.get("error").is_some());
        ensure!(!failed, "{replies:?}");
        Ok(())
    }

    /// Sends requests at once, and returns their replies in the same order.
    async fn send(&mut self, requests: Vec<Json>) -> anyhow::Result<Vec<Json>> {
        let url = format!("{}/db/{}/", self.database.node, self.database.name);
        if self.path == Path::Socket {
            let socket = match &mut self.socket {
                Some(socket) => socket,
                None => self.socket.insert(connect(&url).await?),
            };
            return exchange(socket, requests).await;
        }
        let (baton, requests) = (&self.baton, Json::Array(requests));
        let body = format!(r#"{{"baton":{baton},"requests":{requests}}}"#);
        let request = self.database.http.post(url + "v3/pipeline").body(body);
        let mut reply = parse(&request.send().await?.text().await?)?;
        let Some(Json::Array(results)) = reply.get_mut("results").map(Json::take) else {
            bail!("the pipeline failed: {reply}");
        };
        self.baton = reply["baton"].take();
        Ok(results)
    }
}

async fn connect(url: &str) -> anyhow::Result<Socket> {
    let mut request = url.replacen("http", "ws", 1).into_client_request()?;
    let headers = request.headers_mut();
    headers.insert("sec-websocket-protocol", "hrana3".parse()?);
    let config = WebSocketConfig::default().max_frame_size(None);
    let (mut socket, _) = connect_async_with_config(request, Some(config), true).await?;
    socket.send(r#"{"type":"hello"}"#.into()).await?;
    let hello = receive(&mut socket).await?;
    ensure!(hello["type"] == "hello_ok", "{hello}");
    exchange(&mut socket, vec![json!({ "type": "open_stream" })]).await?;
    Ok(socket)
}

async fn exchange(socket: &mut Socket, requests: Vec<Json>) -> anyhow::Result<Vec<Json>> {
    let count = requests.len();
    for (id, mut request) in requests.into_iter().enumerate() {
        request["stream_id"] = json!(0);
        let message = format!(r#"{{"type":"request","request_id":{id},"request":{request}}}"#);
        socket.feed(message.into()).await?;
    }
    socket.flush().await?;
    let mut replies = Vec::new();
    for _ in 0..count {
        replies.push(receive(socket).await?);
    }
    replies.sort_by_key(|reply| reply["request_id"].as_u64());
    Ok(replies)
}

async fn receive(socket: &mut Socket) -> anyhow::Result<Json> {
    loop {
        match socket.next().await.context("the socket has ended")?? {
            Message::Text(text) => return parse(&text),
            Message::Close(frame) => bail!("the node closes the socket: {frame:?}"),
            Message::Binary(_) | Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => {}
        }
    }
}

/// An infinity is sent as a number that is too large for a double. `serde_json` refuses that, so it becomes a text.
fn parse(text: &str) -> anyhow::Result<Json> {
    let text = text.replace(r#""value":1e999"#, r#""value":"inf""#);
    let text = text.replace(r#""value":-1e999"#, r#""value":"-inf""#);
    serde_json::from_str(&text).with_context(|| format!("parse {text:.200}"))
}

/// Builds a batch as libSQL's clients do: each step runs if the one before has succeeded.
fn batch(statements: &[Statement], atomic: bool) -> Json {
    let [begin, commit, rollback] = ["BEGIN", "COMMIT", "ROLLBACK"].map(Statement::new);
    let (begin, commit) = (atomic.then_some(&begin), atomic.then_some(&commit));
    let mut steps = Vec::new();
    let last_is_ok = |steps: &[Json]| {
        let step = steps.len().checked_sub(1)?;
        Some(json!({ "type": "ok", "step": step }))
    };
    for each in begin.into_iter().chain(statements).chain(commit) {
        steps.push(json!({ "stmt": statement(each), "condition": last_is_ok(&steps) }));
    }
    if atomic {
        let condition = json!({ "type": "not", "cond": last_is_ok(&steps) });
        steps.push(json!({ "stmt": statement(&rollback), "condition": condition }));
    }
    let mut request = json!({ "type": "batch" });
    request["batch"]["steps"] = Json::Array(steps);
    request
}

fn statement(statement: &Statement) -> Json {
    let argument = |value: &Value| match value {
        Value::Null => json!({ "type": "null" }),
        Value::Integer(integer) => json!({ "type": "integer", "value": integer.to_string() }),
        Value::Real(real) => json!({ "type": "float", "value": real }),
        Value::Text(text) => json!({ "type": "text", "value": text }),
        Value::Blob(bytes) => json!({ "type": "blob", "base64": STANDARD_NO_PAD.encode(bytes) }),
    };
    let mut json = json!({ "sql": statement.sql, "want_rows": true });
    json["args"] = statement.values.iter().map(argument).collect();
    json
}

fn answer(result: &Json) -> anyhow::Result<Answer> {
    let columns = list(&result["cols"])?.iter();
    let columns = columns.map(|column| Ok(text(&column["name"])?.to_owned()));
    let last_rowid = result["last_insert_rowid"].as_str().map(str::parse);
    Ok(Answer {
        columns: columns.collect::<anyhow::Result<_>>()?,
        rows: lists(&result["rows"], value)?,
        changes: result["affected_row_count"].as_i64(),
        changes_in_all: None,
        last_rowid: last_rowid.transpose()?,
    })
}

fn value(json: &Json) -> anyhow::Result<Value> {
    let value = &json["value"];
    Ok(match text(&json["type"])? {
        "null" => Value::Null,
        "integer" => Value::Integer(text(value)?.parse()?),
        "float" => Value::Real(match value.as_f64() {
            Some(real) => real,
            None => text(value)?.parse()?,
        }),
        "text" => Value::Text(text(value)?.to_owned()),
        "blob" => blob(&json["base64"])?,
        _ => bail!("expected a value, got {json}"),
    })
}

/// Joins the message and the codes.
fn error_text(error: &Json) -> String {
    let members = error.as_object().into_iter().flatten();
    let texts: Vec<_> = members.filter_map(|(_, json)| json.as_str()).collect();
    texts.join(" ")
}
