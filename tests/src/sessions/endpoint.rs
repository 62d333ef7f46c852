//! A node's two endpoints for SQL, with their forms of request and answer.

use serde_json::{Value, json};
use tidemark_protocol::{Bookmark, FailureKind, headers};

use super::DATABASE;
use crate::api::{Api, Reply};

/// An HTTP endpoint for SQL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Endpoint {
    /// D1's REST API, with sessions as Tidemark adds them to it.
    Rest,
    /// The protocol of a Cloudflare Worker's D1 binding.
    Binding,
}

/// An answer.
pub(super) struct Answer {
    /// The rows. The test's statements return only integers.
    pub(super) rows: Vec<Vec<u64>>,
    pub(super) bookmark: Bookmark,
    /// The id of the node that ran the statement.
    pub(super) node: String,
}

/// A failed request.
pub(super) struct Refused {
    pub(super) reason: String,
    /// Whether the statement may have run anyway.
    pub(super) in_doubt: bool,
}

impl Endpoint {
    /// Runs one statement, of which `columns` are returned. Panics if it is refused for a reason that no bad
    /// link explains.
    pub(super) async fn ask(
        self,
        node: &Api,
        (sql, params): (&str, &[u64]),
        columns: &[&str],
        (token, more): (&str, &[(&str, &str)]),
    ) -> Result<Answer, Refused> {
        let body = json!({ "sql": sql, "params": params });
        let (path, header) = match self {
            Self::Rest => (Api::path(&format!("{DATABASE}/query")), headers::BOOKMARK),
            Self::Binding => {
                let path = format!("/d1/{DATABASE}/query?resultsFormat=ROWS_AND_COLUMNS");
                (path, headers::SESSION)
            }
        };
        let mut sent = vec![("content-type", "application/json"), (header, token)];
        sent.extend(more);
        let reply = node
            .send(reqwest::Method::POST, &path, &sent, body.to_string())
            .await;
        let reply = reply.map_err(|error| Refused {
            reason: format!(
                "{self:?}: {}",
                if error.is_timeout() { "late" } else { "broken" }
            ),
            in_doubt: true,
        })?;
        let results = match self {
            Self::Rest => &reply.json["result"][0],
            // One object, or an array of them.
            Self::Binding => reply.json.get(0).unwrap_or(&reply.json),
        };
        if results["success"] != true {
            return Err(refused(self, &reply));
        }
        let bookmark = reply.header(header).expect("an answer carries a bookmark");
        let served_by = reply.header(headers::SERVED_BY);
        let node = served_by.and_then(|who| who.rsplit('/').next());
        Ok(Answer {
            rows: self.rows(&results["results"], columns),
            bookmark: bookmark.parse().expect("a node's bookmark is well-formed"),
            node: node.expect("an answer says who gave it").to_owned(),
        })
    }

    fn rows(self, results: &Value, columns: &[&str]) -> Vec<Vec<u64>> {
        let whole = |value: &Value| value.as_u64().expect("a whole number");
        let objects = |row: &Value| columns.iter().map(|name| whole(&row[*name])).collect();
        let array = |row: &Value| row.as_array().expect("a row").iter().map(whole).collect();
        match self {
            Self::Rest => {
                let rows = results.as_array().expect("rows");
                rows.iter().map(objects).collect()
            }
            Self::Binding => {
                assert_eq!(results["columns"], json!(columns));
                let rows = results["rows"].as_array().expect("rows");
                rows.iter().map(array).collect()
            }
        }
    }
}

fn refused(endpoint: Endpoint, reply: &Reply) -> Refused {
    let kind = reply.header(headers::FAILURE);
    let kind = kind.and_then(FailureKind::from_name);
    let Some(kind) = kind.filter(|kind| kind.retryable()) else {
        panic!("{endpoint:?}: {} {}", reply.status, reply.text);
    };
    Refused {
        reason: format!("{endpoint:?}: {}", kind.name()),
        in_doubt: kind == FailureKind::Unknown,
    }
}
