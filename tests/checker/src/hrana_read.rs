//! A read without a bookmark or a contract, in libSQL's protocol. Under `fresh` and `global` it must see every acknowledged write.

use serde_json::{Value, json};

use crate::dialogue::{REFUSALS, UNKNOWN, rows};
use crate::{Freshness, Moment, Read, Recorder, Reply};

/// Returns a body for `/v3/pipeline` that runs `sql` on a new stream.
pub fn hrana_read(sql: &str) -> Value {
    json!({ "requests": [{ "type": "execute", "stmt": { "sql": sql } }, { "type": "close" }] })
}

impl Recorder {
    /// Records the reply to a [`hrana_read()`] of the newest rows, and returns the id of the node that read them, if one did. Fails on
    /// a reply that no fault explains.
    pub fn hrana_reply(&self, invoked: Moment, reply: Reply) -> Result<Option<String>, String> {
        let (json, position, node) = match reply {
            Reply::Answer {
                json,
                position,
                node,
            } => (json, position, node),
            Reply::Refused { reason, .. } => {
                self.refused(format!("read: {reason}"));
                return Ok(None);
            }
        };
        let result = &json["results"][0];
        let code = result["error"]["code"].as_str().unwrap_or_default();
        if REFUSALS.contains(&code) || code == UNKNOWN {
            self.refused(format!("read: {code}"));
            return Ok(None);
        }
        self.read(Read {
            session: None,
            asked: Freshness::Acknowledged,
            invoked,
            returned: self.now(),
            newest: rows(result)?,
            position: position.ok_or("an answer without a bookmark")?,
            node: node.clone(),
        });
        Ok(Some(node))
    }
}
