//! The JSON-RPC messages of the Model Context Protocol (<https://modelcontextprotocol.io/specification>), for a server of tools.
//!
//! Clients of version 2026-07-28 name it in each request, and earlier ones begin with `initialize`. The server keeps no state
//! about either. A request that the client cancels is dropped, which closes its connection to the node, and gets no reply.

use serde_json::{Value, json};
use tokio::sync::broadcast::{Receiver, Sender};

use super::MESSAGE_BYTES_MAX;
use super::tools::{DESCRIPTIONS, INSTRUCTIONS, Tools};

/// The versions that the server speaks, newest first.
const VERSIONS: [&str; 5] = [
    "2026-07-28",
    "2025-11-25",
    "2025-06-18",
    "2025-03-26",
    "2024-11-05",
];
/// The versions that have `initialize`.
const VERSIONS_WITH_HANDSHAKE: &[&str] = VERSIONS.split_at(1).1;

const PARSE_ERROR: i32 = -32700;
const INVALID_REQUEST: i32 = -32600;
const METHOD_NOT_FOUND: i32 = -32601;
const INVALID_PARAMS: i32 = -32602;
const UNSUPPORTED_VERSION: i32 = -32022;

/// Returns the reply to a line of input, if it needs one. `cancelled` passes the ids of cancelled requests to those of earlier lines.
pub(super) async fn reply(line: &[u8], tools: &Tools, cancelled: &Sender<Value>) -> Option<Value> {
    let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
    match serde_json::from_slice(line) {
        Ok(Value::Array(batch)) if !batch.is_empty() => {
            let mut replies = Vec::new();
            let all = Vec::from_iter(batch.iter().map(|it| (it, cancelled.subscribe())));
            for (message, ids) in all {
                replies.extend(reply_to(message, tools, cancelled, ids).await);
            }
            (!replies.is_empty()).then(|| replies.into())
        }
        Ok(message) => reply_to(&message, tools, cancelled, cancelled.subscribe()).await,
        Err(_) if line.trim_ascii().is_empty() => None,
        Err(why) => {
            let text = format!(
                "a message must be one line of JSON, of at most {MESSAGE_BYTES_MAX} bytes: {why}"
            );
            Some(response(&Value::Null, Err(error(PARSE_ERROR, &text))))
        }
    }
}

async fn reply_to(
    message: &Value,
    tools: &Tools,
    cancelled: &Sender<Value>,
    mut ids: Receiver<Value>,
) -> Option<Value> {
    let outcome = match (message["method"].as_str(), message.get("id")) {
        (Some("notifications/cancelled"), None) => {
            let _ = cancelled.send(message["params"]["requestId"].clone());
            return None;
        }
        (Some(_), None) => return None,
        (Some(method), Some(id)) => tokio::select! {
            biased;
            () = async { while ids.recv().await.as_ref() != Ok(id) {} } => return None,
            outcome = answer(method, &message["params"], tools) => outcome,
        },
        (None, _) => Err(error(INVALID_REQUEST, "the message has no method")),
    };
    Some(response(&message["id"], outcome))
}

async fn answer(method: &str, params: &Value, tools: &Tools) -> Result<Value, Value> {
    let version = params["_meta"]["io.modelcontextprotocol/protocolVersion"].as_str();
    if version.is_some_and(|it| !VERSIONS.contains(&it)) {
        let mut error = error(
            UNSUPPORTED_VERSION,
            "this version of the protocol is not supported",
        );
        error["data"] = json!({ "requested": version, "supported": VERSIONS });
        return Err(error);
    }
    let server = json!({ "name": "tidemark", "version": env!("CARGO_PKG_VERSION") });
    let mut result = match method {
        "initialize" => {
            let mut known = VERSIONS_WITH_HANDSHAKE.iter();
            let agreed = known.find(|it| params["protocolVersion"] == **it);
            json!({
                "protocolVersion": agreed.unwrap_or(&VERSIONS_WITH_HANDSHAKE[0]),
                "capabilities": { "tools": {} },
                "serverInfo": server,
                "instructions": INSTRUCTIONS,
            })
        }
        "server/discover" => json!({
            "supportedVersions": VERSIONS,
            "capabilities": { "tools": {} },
            "instructions": INSTRUCTIONS,
        }),
        "ping" => json!({}),
        "tools/list" => json!({ "tools": *DESCRIPTIONS }),
        "tools/call" => {
            let name = params["name"].as_str().unwrap_or_default();
            let called = tools.call(name, params["arguments"].clone()).await;
            let unknown = || error(INVALID_PARAMS, &format!("there is no tool '{name}'"));
            let called = called.ok_or_else(unknown)?;
            let is_error = called.is_err();
            let (Ok(text) | Err(text)) = called;
            json!({ "content": [{ "type": "text", "text": text }], "isError": is_error })
        }
        _ => {
            return Err(error(
                METHOD_NOT_FOUND,
                &format!("there is no method '{method}'"),
            ));
        }
    };
    if version == Some(VERSIONS[0]) || method == "server/discover" {
        result["resultType"] = json!("complete");
        result["_meta"] = json!({ "io.modelcontextprotocol/serverInfo": server });
        if matches!(method, "server/discover" | "tools/list") {
            (result["ttlMs"], result["cacheScope"]) = (json!(0), json!("private"));
        }
    }
    Ok(result)
}

fn error(code: i32, message: &str) -> Value {
    json!({ "code": code, "message": message })
}

fn response(id: &Value, outcome: Result<Value, Value>) -> Value {
    match outcome {
        Ok(result) => json!({ "jsonrpc": "2.0", "id": id, "result": result }),
        Err(error) => json!({ "jsonrpc": "2.0", "id": id, "error": error }),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[tokio::test]
    async fn broken_messages_get_an_error_and_notifications_nothing() {
        tidemark_net::install_crypto_provider();
        // No message here reaches a tool, so nothing is sent to this address.
        let client = tidemark_client::Client::builder("http://127.0.0.1:1");
        let tools = Tools::new(
            client.build().unwrap(),
            Default::default(),
            Vec::new(),
            Default::default(),
        );
        let cancelled = Sender::new(1);
        let old = r#"{"id":1,"method":"ping","params":{"_meta":{"io.modelcontextprotocol/protocolVersion":"1999"}}}"#;
        for (line, code) in [
            ("{", PARSE_ERROR),
            ("[]", INVALID_REQUEST),
            ("7", INVALID_REQUEST),
            (r#"{"id":1,"method":"resources/list"}"#, METHOD_NOT_FOUND),
            (
                r#"{"id":1,"method":"tools/call","params":3}"#,
                INVALID_PARAMS,
            ),
            (old, UNSUPPORTED_VERSION),
        ] {
            let replied = reply(line.as_bytes(), &tools, &cancelled).await.unwrap();
            assert_eq!(replied["error"]["code"], code, "{line}");
        }
        for line in ["\r\n", r#"{"method":"notifications/initialized"}"#] {
            assert_eq!(reply(line.as_bytes(), &tools, &cancelled).await, None);
        }
        let batch = reply(
            br#"[{"id":"a","method":"ping"},{"method":"x"}]"#,
            &tools,
            &cancelled,
        )
        .await;
        assert_eq!(
            batch,
            Some(json!([{ "jsonrpc": "2.0", "id": "a", "result": {} }]))
        );
    }
}
