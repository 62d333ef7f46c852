//! The catalogue's entry for one database.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::{Violation, ensure};

/// The settings that a branch or a copy of a template takes from its parent.
const INHERITED: [&str; 4] = ["size_limit", "reads", "drop_protection", "read_replication"];

/// The settings of a database, under the names that its description has.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Settings(BTreeMap<&'static str, Value>);

impl Default for Settings {
    fn default() -> Self {
        Self(BTreeMap::from([
            ("read_replication", json!({ "mode": "auto" })),
            ("size_limit", Value::Null),
            ("access", json!("full")),
            ("delete_protection", json!(false)),
            ("drop_protection", json!(true)),
            ("reads", json!("fresh")),
            ("token_generation", json!(0)),
        ]))
    }
}

impl Settings {
    pub(crate) fn get(&self, name: &str) -> &Value {
        &self.0[name]
    }

    /// Applies the body of a creation or of an edit.
    pub(crate) fn apply(&mut self, body: &Value) {
        let keeps_access = body["unless_access"] == *self.get("access");
        for (name, value) in &mut self.0 {
            let wanted = body
                .get(*name)
                .filter(|_| *name != "access" || !keeps_access);
            *value = wanted.unwrap_or(value).clone();
            if *name == "token_generation" && body["rotate_tokens"] == true {
                *value = json!(value.as_u64().map(|it| it + 1));
            }
        }
    }

    pub(crate) fn inherited(&self) -> Self {
        let mut child = Self::default();
        child
            .0
            .extend(INHERITED.map(|name| (name, self.get(name).clone())));
        child
    }

    /// Fails unless a database's description has these settings. It leaves out `session` reads, and a protection that is off.
    pub(crate) fn check(&self, description: &Value) -> Result<(), Violation> {
        let mut described = Self::default();
        described.0.insert("drop_protection", json!(false));
        described.0.insert("reads", json!("session"));
        described.apply(description);
        ensure!(
            described == *self,
            "the description is {description}, expected {}",
            json!(self.0)
        );
        Ok(())
    }
}
