//! The ways by which SQL reaches a node, and how each answers.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use serde_json::{Value as Json, json};
use tidemark_protocol::{Bookmark, FailureKind, Value, headers};

use crate::api::{Answer, ApiError, ApiRequest, is_disk_fault, is_disk_full};
use crate::judge::Rows;

pub(crate) const KEYS_OFF: &str = "PRAGMA foreign_keys = OFF";

crate::listed! {
    /// A protocol that runs statements as one transaction.
    pub(crate) enum Entrance {
        /// D1's REST API.
        D1,
        /// The protocol of a Worker's binding.
        Binding,
        /// libSQL's protocol.
        Hrana,
    }
}

/// What a node has answered to SQL.
#[derive(Debug)]
pub(crate) struct Reply {
    /// The node's error, or the results of all statements. A call has only that of its last, and some requests have none.
    pub(crate) result: Result<Vec<Rows>, String>,
    /// The state that was read or written. A success always has one.
    pub(crate) bookmark: Option<Bookmark>,
    /// The state that a restore has replaced.
    pub(crate) previous: Option<Bookmark>,
}

impl Entrance {
    /// Makes a request. Only Hrana takes a `setting`, which is a PRAGMA for the client's connection.
    pub(crate) fn request(
        self,
        database: &str,
        setting: Option<&str>,
        sql: &[String],
    ) -> ApiRequest {
        let batch = Json::from_iter(sql.iter().map(|sql| json!({ "sql": sql })));
        let request = match self {
            Self::D1 => ApiRequest::post_to(database, "raw", json!({ "batch": batch })),
            Self::Binding => ApiRequest::post(format!("/d1/{database}/query"), batch)
                .parameter("resultsFormat", "ROWS_AND_COLUMNS")
                .header(headers::SESSION, "first-unconstrained"),
            Self::Hrana => {
                let main = match sql {
                    [only] => execute(only),
                    several => transaction(several),
                };
                // Otherwise the PRAGMA would count for a rebuild on the token's other streams.
                let end = setting.filter(|it| *it == KEYS_OFF);
                let end =
                    end.map(|_| json!({ "type": "sequence", "sql": "PRAGMA foreign_keys = ON" }));
                let requests = (setting.map(execute).into_iter())
                    .chain([main])
                    .chain(end)
                    .chain([json!({ "type": "close" })]);
                return ApiRequest::pipeline(
                    database,
                    json!({ "requests": Json::from_iter(requests) }),
                );
            }
        };
        request.header(headers::VALUES, "exact")
    }

    /// Makes a request begin with a bookmark, `first-primary` or `first-unconstrained`.
    pub(crate) fn in_session(self, request: ApiRequest, start: &str) -> ApiRequest {
        match self {
            Self::Binding => request.header(headers::SESSION, start),
            Self::D1 | Self::Hrana => request.bookmark(start),
        }
    }

    /// Reads the answer to [`Self::request`].
    pub(crate) fn reply(self, answer: &Answer) -> Result<Reply, ApiError> {
        let json = &answer.json;
        let results = match self {
            Self::D1 => &json["result"],
            Self::Binding => json,
            Self::Hrana => {
                let main = items(&json["results"])
                    .rev()
                    .skip(1)
                    .find(|it| it["response"]["type"] != "sequence");
                return Reply::new(answer, hrana_results(main.unwrap_or(json)));
            }
        };
        // A retry has none if the first answer was not kept.
        if items(results).next().is_none() && !answer.is_repeated() {
            return Err(ApiError::Strange(format!("these are no results: {json}")));
        }
        let results = items(results).map(|it| rows(&it["results"]));
        Reply::new(answer, results.collect())
    }
}

impl Reply {
    /// An error of SQLite becomes part of the reply. Other errors are passed on.
    pub(crate) fn new(
        answer: &Answer,
        result: Result<Vec<Rows>, ApiError>,
    ) -> Result<Self, ApiError> {
        let result = match result {
            Err(ApiError::Failed(FailureKind::Sql, text)) => return Ok(Self::failed(text)),
            other => other?,
        };
        Ok(Self {
            result: Ok(result),
            ..Self::without_rows(answer.bookmark().map_err(ApiError::Strange)?)
        })
    }

    pub(crate) fn without_rows(bookmark: Bookmark) -> Self {
        Self {
            result: Ok(Vec::new()),
            bookmark: Some(bookmark),
            previous: None,
        }
    }

    pub(crate) fn failed(text: String) -> Self {
        Self {
            result: Err(text),
            bookmark: None,
            previous: None,
        }
    }
}

/// Returns Hrana's request for one statement.
pub(crate) fn execute(sql: &str) -> Json {
    json!({ "type": "execute", "stmt": { "sql": sql } })
}

/// Returns the batch in which libSQL's clients send a transaction.
fn transaction(statements: &[String]) -> Json {
    let mut steps = vec![json!({ "stmt": { "sql": "BEGIN" } })];
    let succeeded = |step: usize| json!({ "type": "ok", "step": step });
    for sql in statements.iter().map(String::as_str).chain(["COMMIT"]) {
        steps.push(json!({ "condition": succeeded(steps.len() - 1), "stmt": { "sql": sql } }));
    }
    let failed = json!({ "type": "not", "cond": succeeded(steps.len() - 1) });
    steps.push(json!({ "condition": failed, "stmt": { "sql": "ROLLBACK" } }));
    json!({ "type": "batch", "batch": { "steps": steps } })
}

/// Reads the result of [`execute`] or of [`transaction`].
pub(crate) fn hrana_results(result: &Json) -> Result<Vec<Rows>, ApiError> {
    let inner = &result["response"]["result"];
    let errors = std::iter::once(&result["error"]).chain(items(&inner["step_errors"]));
    if let Some(error) = errors.into_iter().find(|it| !it.is_null()) {
        return Err(hrana_error(error));
    }
    match inner["step_results"].as_array().map(Vec::as_slice) {
        Some([_begin, results @ .., _commit, _rollback]) => results.iter().map(rows).collect(),
        Some(_) | None => Ok(vec![rows(inner)?]),
    }
}

fn hrana_error(error: &Json) -> ApiError {
    let (code, text) = (
        error["code"].as_str().unwrap_or_default(),
        error.to_string(),
    );
    let kind = match code {
        _ if is_disk_full(&text) => FailureKind::Unavailable,
        _ if is_disk_fault(&text) => FailureKind::Unknown,
        "OUTCOME_UNKNOWN" => FailureKind::Unknown,
        "SQLITE_BUSY" | "SQLITE_INTERRUPT" => FailureKind::Unavailable,
        // An interactive transaction has ended without a commit.
        "STREAM_EXPIRED" | "TRANSACTION_CLOSED" | "TRANSACTION_TIMEOUT" => FailureKind::Gone,
        _ => FailureKind::from_name(&code.to_lowercase()).unwrap_or(FailureKind::Sql),
    };
    ApiError::Failed(kind, text)
}

/// Reads the columns and rows of one statement, in Hrana's form or in the exact form of D1's API.
pub(crate) fn rows(result: &Json) -> Result<Rows, ApiError> {
    let read = || {
        let names = result.get("cols").or(result.get("columns"))?.as_array()?;
        let name = |it: &Json| Some(it.get("name").unwrap_or(it).as_str()?.to_owned());
        let row = |row: &Json| items(row).map(value).collect::<Option<_>>();
        Some(Rows {
            columns: names.iter().map(name).collect::<Option<_>>()?,
            rows: result["rows"]
                .as_array()?
                .iter()
                .map(row)
                .collect::<Option<_>>()?,
        })
    };
    read().ok_or_else(|| ApiError::Strange(format!("these are no rows: {result}")))
}

fn value(json: &Json) -> Option<Value> {
    if let Some(encoded) = json["base64"].as_str() {
        let bytes = BASE64_STANDARD_NO_PAD.decode(encoded.trim_end_matches('='));
        return bytes.ok().map(Value::Blob);
    }
    Some(match json["type"].as_str() {
        Some("null") => Value::Null,
        Some("integer") => Value::Integer(json["value"].as_str()?.parse().ok()?),
        Some("float") => Value::Real(json["value"].as_f64()?),
        Some(_) => Value::Text(json["value"].as_str()?.to_owned()),
        None if json.is_null() => Value::Null,
        None if json.is_i64() => Value::Integer(json.as_i64()?),
        None if json.is_number() => Value::Real(json.as_f64()?),
        None => Value::Text(json.as_str()?.to_owned()),
    })
}

/// Returns the items of an array, and none for another value.
pub(crate) fn items(array: &Json) -> impl DoubleEndedIterator<Item = &Json> {
    array.as_array().into_iter().flatten()
}
