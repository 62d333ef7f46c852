//! Fuzzes JSON request bodies: queries in D1's and the exact value format, a Worker's binding, and requests that create, edit, import
//! and export databases. Also fuzzes the redaction of SQL for statistics.

use serde_json::{Value as Json, json};
use tidemark_gateway::fuzzing;
use tidemark_protocol::d1::{CreateBody, EditBody, QueryBounds, parse_binding, parse_query};
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{Statement, Value};

use crate::memory::bounded;

/// The content of a literal that must be redacted.
const SECRET: &str = "a secret";

/// Parses the input as each kind of request body.
pub fn check(bytes: &[u8]) {
    bounded(bytes.len(), 256, || {
        tidemark_hrana::fuzzing::hrana(bytes);
        tidemark_live::fuzzing::streams(bytes);
        let bounds = QueryBounds::default();
        for form in [ValueForm::D1, ValueForm::Exact] {
            if let Ok(statements) = parse_query(bytes, form, &bounds) {
                assert!(!statements.is_empty());
                if form == ValueForm::Exact {
                    read_again(&statements);
                }
                for Statement { sql, .. } in &statements {
                    shown(sql);
                }
            }
            if let Ok(statements) = parse_binding(bytes, form, &bounds) {
                assert!(!statements.is_empty());
            }
        }
        if let Ok(body) = CreateBody::parse(bytes) {
            let written = serde_json::to_vec(&body).expect("plain fields");
            assert_eq!(CreateBody::parse(&written).as_ref(), Ok(&body));
            let _ = body.validate();
        }
        if let Ok(body) = EditBody::parse(bytes) {
            for whole in [false, true] {
                let _ = body.clone().validate(whole);
            }
        }
        tidemark_d1::fuzzing::transfers(bytes);
        tidemark_cells::fuzzing::messages(bytes);
        if let Ok(text) = str::from_utf8(bytes) {
            shown(text);
        }
    });
}

/// Checks that the SQL shown in statistics has no string literal's content, and has a bounded length.
fn shown(sql: &str) {
    let text = fuzzing::query_text(sql);
    assert!(text.len() <= 2048, "{} bytes", text.len());
    if sql.contains(SECRET) {
        return;
    }
    let marked = fuzzing::query_text(&format!("SELECT '{SECRET}' -- {sql}"));
    assert!(!marked.contains(SECRET), "{marked}");
}

/// Checks that the statements survive a round trip through the exact value format.
fn read_again(statements: &[Statement]) {
    let statement = |statement: &Statement| {
        let params: Vec<Json> = statement.params.iter().map(exact).collect();
        json!({ "sql": statement.sql, "params": params })
    };
    let batch: Vec<Json> = statements.iter().map(statement).collect();
    let body = json!({ "batch": batch }).to_string();
    let again = parse_query(body.as_bytes(), ValueForm::Exact, &QueryBounds::default());
    assert_eq!(again.as_deref(), Ok(statements));
}

fn exact(value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Integer(integer) => json!(integer),
        Value::Real(real) if real.is_finite() => json!(real),
        Value::Real(real) if *real > 0.0 => json!({ "real": "Infinity" }),
        Value::Real(_) => json!({ "real": "-Infinity" }),
        Value::Text(text) => json!(text),
        Value::Blob(bytes) => json!(bytes),
    }
}
