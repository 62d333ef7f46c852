//! A client that runs one interactive transaction after another.

use std::sync::Arc;

use reqwest::Method;
use serde_json::Value;
use tidemark_protocol::{Bookmark, FailureKind, headers};

use super::worker::Worker;
use super::{ClientState, DATABASE};
use crate::api::Api;
use crate::history::{Plan, Reply, TransactionDriver};

const HEADERS: [(&str, &str); 2] = [
    ("content-type", "application/json"),
    (headers::DEADLINE, "3s"),
];

/// Runs until the clients are stopped.
pub(super) async fn run(mut worker: Worker, nodes: Arc<[Api]>) -> ClientState {
    let recorder = Arc::clone(&worker.recorder);
    while !worker.stopped() {
        let value = worker.value();
        let plan = Plan::any(|bound| worker.random.usize(..bound));
        let mut driver = TransactionDriver::new(&worker.table.name, value, plan, &recorder);
        while let Some(request) = driver.request() {
            let node = worker.random.choice(nodes.iter());
            let sent = recorder.now();
            let reply = ask(node.expect("there are nodes"), &request).await;
            let is_refused = matches!(reply, Reply::Refused { .. });
            let result = driver.on_reply(&recorder, sent, reply);
            assert_eq!(result, Ok(()), "client {}", worker.number);
            if worker.stopped() {
                driver.abort(&recorder);
            } else if is_refused {
                worker.rest().await;
            }
        }
        worker.rest().await;
    }
    worker.carried
}

/// Sends a request of Hrana. Panics at a refusal that no fault explains.
pub(super) async fn ask(node: &Api, request: &Value) -> Reply {
    let path = format!("/db/{DATABASE}/v3/pipeline");
    let sent = node.send(Method::POST, &path, &HEADERS, request.to_string());
    let reply = match sent.await {
        Ok(reply) => reply,
        Err(error) => {
            return Reply::Refused {
                reason: "no answer".to_owned(),
                in_doubt: !error.is_connect(),
            };
        }
    };
    if reply.status == 200 {
        let bookmark = reply.header(headers::BOOKMARK).map(str::parse::<Bookmark>);
        let bookmark = bookmark.map(|read| read.expect("a node's bookmark is well-formed"));
        let served_by = reply.header(headers::SERVED_BY);
        let node = served_by.and_then(|who| who.rsplit('/').next());
        return Reply::Answer {
            position: bookmark.map(|bookmark| bookmark.claimed()),
            node: node.expect("an answer says who gave it").to_owned(),
            json: reply.json,
        };
    }
    let kind = reply.header(headers::FAILURE);
    let kind = kind.and_then(FailureKind::from_name);
    let was_taken = reply.text.contains("already been used");
    assert!(
        was_taken || kind.is_some_and(FailureKind::retryable),
        "{request}: {} {}",
        reply.status,
        reply.text
    );
    Reply::Refused {
        reason: kind.map_or("", FailureKind::name).to_owned(),
        in_doubt: was_taken || kind == Some(FailureKind::Unknown),
    }
}
