//! Every route, parameter, header and property that an earlier release described is described still.

use serde_json::{Value, json};

use super::{RELEASES, text};

#[test]
fn what_earlier_releases_offered_over_http_is_there() {
    let now = read(include_str!("../../../../crates/gateway/openapi.json"));
    for release in RELEASES {
        let was = read(&text(release, "openapi.json"));
        let lost = losses(&was, &now);
        assert!(
            lost.is_empty(),
            "gone since {release}:\n{}",
            lost.join("\n")
        );
    }
}

#[test]
fn lost_alternative_is_found_among_others_of_its_type() {
    let request = |name| json!({ "type": "object", "properties": { "type": { "const": name } } });
    let was = json!({ "anyOf": [request("execute"), request("close")] });
    let more = json!({ "anyOf": [request("batch"), request("close"), request("execute")] });
    assert_eq!(losses(&was, &more), [""; 0]);
    let other = json!({ "anyOf": [request("execute"), request("batch")] });
    let lost = r##"#/anyOf/"object"/properties/type/const"##;
    assert_eq!(losses(&was, &other), [lost]);
}

/// The paths of what `was` has and `now` lacks.
fn losses(was: &Value, now: &Value) -> Vec<String> {
    let mut lost = Vec::new();
    compare(was, now, Within::Document, &mut "#".to_owned(), &mut lost);
    lost
}

/// A description, with each parameter in the place that refers to it: whether it is shared does not matter.
fn read(text: &str) -> Value {
    let mut document: Value = serde_json::from_str(text).expect("JSON");
    let parameters = document["components"]["parameters"].clone();
    for item in document["paths"]
        .as_object_mut()
        .expect("paths")
        .values_mut()
    {
        for operation in item.as_object_mut().expect("operations").values_mut() {
            let used = if operation.is_array() {
                operation.as_array_mut()
            } else {
                operation
                    .get_mut("parameters")
                    .and_then(Value::as_array_mut)
            };
            for parameter in used.into_iter().flatten() {
                if let Some(name) = parameter["$ref"]
                    .as_str()
                    .and_then(|to| to.rsplit('/').next())
                {
                    *parameter = parameters[name].clone();
                }
            }
        }
    }
    document
}

/// Where in the description a value stands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Within {
    /// What binds: what is there has to stay.
    Document,
    /// Names of parameters, properties and the like: the same, whatever they are called.
    Names,
}

/// Notes what `was` has and `now` lacks. Texts and examples may change, bounds may widen.
fn compare(was: &Value, now: &Value, within: Within, path: &mut String, lost: &mut Vec<String>) {
    let before = path.len();
    let mut step = |key: &str, was: &Value, now: Option<&Value>, within| {
        path.push('/');
        path.push_str(key);
        match now {
            Some(now) => compare(was, now, within, path, lost),
            None => lost.push(path.clone()),
        }
        path.truncate(before);
    };
    match (was, now) {
        (Value::Object(was), Value::Object(now)) => {
            for (key, value) in was {
                let is_text = matches!(
                    key.as_str(),
                    "description"
                        | "summary"
                        | "example"
                        | "examples"
                        | "info"
                        | "tags"
                        | "default"
                        | "minimum"
                        | "maximum"
                        | "minLength"
                        | "maxLength"
                        | "maxItems"
                        | "pattern"
                        | "format"
                        | "deprecated"
                );
                if within == Within::Document && (is_text || key == "required") {
                    continue;
                }
                if within == Within::Document && key == "const" {
                    step(key, value, now.get(key).filter(|now| *now == value), within);
                    continue;
                }
                let names = matches!(
                    key.as_str(),
                    "properties" | "schemas" | "parameters" | "headers" | "paths"
                );
                let inner = if names && within == Within::Document {
                    Within::Names
                } else {
                    Within::Document
                };
                step(key, value, now.get(key), inner);
            }
        }
        // Lists of parameters, alternatives and words have no order that matters.
        (Value::Array(was), Value::Array(now)) => {
            for value in was {
                // Several alternatives may be objects. The one that has lost least is the same.
                let alike = now.iter().filter(|now| identity(now) == identity(value));
                let same = alike.min_by_key(|now| losses(value, now).len());
                step(&identity(value), value, same, Within::Document);
            }
        }
        _ => {}
    }
}

/// What tells an entry of a list from the others.
fn identity(value: &Value) -> String {
    let named = ["$ref", "name", "const", "type"]
        .iter()
        .find_map(|key| value.get(key));
    match named {
        Some(name) => name.to_string(),
        None if value.is_object() => {
            let keys: Vec<_> = value
                .as_object()
                .into_iter()
                .flatten()
                .map(|(key, _)| key.as_str())
                .collect();
            keys.join("+")
        }
        None => value.to_string(),
    }
}
