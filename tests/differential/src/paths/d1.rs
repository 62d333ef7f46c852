//! D1's REST API and the protocol of a Worker's binding.

use anyhow::{Context, bail};
use serde_json::{Value as Json, json};

use super::shell::value as exact_value;
use super::{Database, Outcome, Path, list, lists, objects, text};
use crate::oracle::Answer;
use crate::program::{Statement, Value};

/// A session: each request carries the bookmark of the answer before it.
pub(crate) struct D1 {
    path: Path,
    database: Database,
    bookmark: String,
}

impl D1 {
    pub(super) fn new(path: Path, database: Database) -> Self {
        let bookmark = "first-primary".to_owned();
        Self {
            path,
            database,
            bookmark,
        }
    }

    pub(super) async fn run(&mut self, statements: &[Statement]) -> anyhow::Result<Outcome> {
        let (url, header) = self.address();
        let request = self.database.http.post(url).header(header, &self.bookmark);
        let form = if self.path == Path::Binding {
            "exact"
        } else {
            "d1"
        };
        let request = request.header("tidemark-values", form);
        let response = request.body(self.body(statements)).send().await?;
        if let Some(bookmark) = response.headers().get(header) {
            bookmark.to_str()?.clone_into(&mut self.bookmark);
        }
        let body: Json = serde_json::from_slice(&response.bytes().await?)?;
        if let Some(message) = body["errors"][0]["message"].as_str() {
            return Ok(Err(message.to_owned()));
        }
        let results = match body.get("result").unwrap_or(&body) {
            Json::Array(results) => &results[..],
            one @ (Json::Null
            | Json::Bool(_)
            | Json::Number(_)
            | Json::String(_)
            | Json::Object(_)) => std::slice::from_ref(one),
        };
        if let Some(message) = results.iter().find_map(|result| result["error"].as_str()) {
            return Ok(Err(message.to_owned()));
        }
        let answers = results.iter().map(|result| self.answer(result));
        Ok(Ok(answers.collect::<anyhow::Result<_>>()?))
    }

    /// Returns the URL and the name of the header for the bookmark.
    fn address(&self) -> (String, &'static str) {
        let Database { node, name, .. } = &self.database;
        if self.path == Path::Binding {
            let url = format!("{node}/d1/{name}/query?resultsFormat=ROWS_AND_COLUMNS");
            return (url, "x-cf-d1-session-commit-token");
        }
        let operation = if self.path == Path::Raw {
            "raw"
        } else {
            "query"
        };
        let url = format!("{}/{name}/{operation}", self.database.collection_url());
        (url, "x-d1-bookmark")
    }

    fn body(&self, statements: &[Statement]) -> String {
        let one = |statement: &Statement| {
            let params: Vec<_> = statement
                .values
                .iter()
                .map(|it| self.parameter(it))
                .collect();
            json!({ "sql": statement.sql, "params": params })
        };
        let all = || statements.iter().map(one).collect::<Json>();
        match statements {
            [statement] => one(statement).to_string(),
            _ if self.path == Path::Binding => all().to_string(),
            _ => format!(r#"{{"batch":{}}}"#, all()),
        }
    }

    fn answer(&self, result: &Json) -> anyhow::Result<Answer> {
        let (rows, meta) = (&result["results"], &result["meta"]);
        let mut answer = Answer::default();
        if self.path == Path::Query {
            answer = objects(rows, value)?;
        } else {
            for name in list(&rows["columns"])? {
                answer.columns.push(text(name)?.to_owned());
            }
            let read = if self.path == Path::Binding {
                exact_value
            } else {
                value
            };
            answer.rows = lists(&rows["rows"], read)?;
        }
        answer.changes = meta["changes"].as_i64();
        answer.last_rowid = meta["last_row_id"].as_i64();
        Ok(answer)
    }

    fn parameter(&self, value: &Value) -> Json {
        match value {
            Value::Null => Json::Null,
            Value::Integer(integer) => json!(integer),
            Value::Real(real) if real.is_infinite() && self.path == Path::Binding => {
                json!({ "real": if *real > 0.0 { "Infinity" } else { "-Infinity" } })
            }
            Value::Real(real) => json!(real),
            Value::Text(text) => json!(text),
            Value::Blob(bytes) => json!(bytes),
        }
    }
}

/// Reads a value as JavaScript does.
fn value(json: &Json) -> anyhow::Result<Value> {
    Ok(match json {
        Json::Null => Value::Null,
        Json::Number(number) => Value::Real(number.as_f64().context("a number is no double")?),
        Json::String(text) => Value::Text(text.clone()),
        Json::Array(_) => Value::Blob(serde_json::from_value(json.clone())?),
        Json::Bool(_) | Json::Object(_) => bail!("expected a value, got {json}"),
    })
}
