//! A database's setting `reads`.

use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize};

/// What a read sees if it names no bookmark and no freshness. In D1's API, `session` acts like `fresh`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Reads {
    /// The node that receives the read may answer it, and may miss writes that were sent to other nodes. A database that stores no
    /// setting has this one.
    #[default]
    Session,
    /// The leader answers the read, which sees every acknowledged write. New databases get this one.
    Fresh,
    /// The read sees every acknowledged write, and a replica may answer it. Writes wait for the replicas that do.
    Global,
}

impl Reads {
    /// Returns the value's name in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Session => "session",
            Self::Fresh => "fresh",
            Self::Global => "global",
        }
    }

    /// Returns `None` for `session`, which a database's description leaves out.
    pub fn unless_default(self) -> Option<Self> {
        (self != Self::Session).then_some(self)
    }

    /// Deserializes a value that a node has stored or sent. One that only a later release knows counts as `fresh`, which misses
    /// no write.
    pub fn deserialize_stored<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Self>, D::Error> {
        let stored = Option::<serde_json::Value>::deserialize(from)?;
        Ok(stored.map(|it| serde_json::from_value(it).unwrap_or(Self::Fresh)))
    }
}

impl FromStr for Reads {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "session" => Ok(Self::Session),
            "fresh" => Ok(Self::Fresh),
            "global" => Ok(Self::Global),
            _ => Err(format!("'{text}' is not 'session', 'fresh' or 'global'")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Reads;
    use crate::attributes::Attributes;
    use crate::d1::{CreateBody, EditBody};

    #[test]
    fn unknown_value_is_fresh_if_stored_and_refused_in_a_request() {
        let unknown = r#"{"reads":"other"}"#;
        for (json, reads) in [
            (r#"{"access":"read"}"#, None),
            (r#"{"reads":"session"}"#, Some(Reads::Session)),
            (r#"{"reads":{"other":1}}"#, Some(Reads::Fresh)),
            (unknown, Some(Reads::Fresh)),
        ] {
            let stored: Attributes = serde_json::from_str(json).expect("attributes");
            assert_eq!(stored.reads, reads, "{json}");
        }
        assert!(CreateBody::parse(unknown.as_bytes()).is_err());
        assert!(EditBody::parse(unknown.as_bytes()).is_err());
    }
}
