//! Reads and checks the operator's file of apps. It is TOML, with one table for each app.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper::Uri;
use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;
use tidemark_net::Trust;
use tidemark_protocol::d1;
use tidemark_protocol::{Failure, FailureKind};

use crate::key_set::KeySet;
use crate::keys::KeySource;
use crate::statements::check_name;

/// The wildcard for one hexadecimal digit in a pattern of database names.
const ANY_DIGIT: &str = "?";

type RequiredClaims = BTreeMap<String, Json>;
type MappedClaims = BTreeMap<String, String>;

#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Settings {
    /// The token issuer. Only an app for test users may omit it.
    pub(crate) issuer: Option<String>,
    keys: Option<String>,
    authorities: Option<PathBuf>,
    /// The `typ` that a token's header must have.
    pub(crate) token_type: Option<TokenType>,
    /// The required claims, each with its allowed value or list of values.
    #[serde(default)]
    pub(crate) require: RequiredClaims,
    /// Maps each claim that statements may use, besides `sub`, to its name or JSON pointer in the token.
    #[serde(default)]
    pub(crate) claims: MappedClaims,
    database: String,
    pub(crate) template: Option<String>,
    #[serde(default)]
    pub(crate) limits: UserLimits,
}

/// The types of tokens that an app accepts. An issuer signs other things with the same key, such as `logout+jwt`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
pub(crate) enum TokenType {
    #[serde(rename = "JWT")]
    General,
    /// The access token of RFC 9068.
    #[serde(rename = "at+jwt")]
    Access,
}

/// The resource limits of one user at one node.
#[derive(Clone, Copy, PartialEq, Debug, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct UserLimits {
    /// The rate limit for calls. Starting a live query or opening a WebSocket counts as a call.
    pub calls_per_second: u32,
    pub concurrent_calls: usize,
    /// The CPU limit, as a fraction of one core.
    pub core: f64,
    pub watches: usize,
    pub sockets: usize,
    /// The time that SQLite may work on one call.
    #[serde(deserialize_with = "duration")]
    pub sql_time: Duration,
}

impl Default for UserLimits {
    fn default() -> Self {
        Self {
            calls_per_second: 50,
            concurrent_calls: 8,
            core: 0.1,
            watches: 256,
            sockets: 32,
            sql_time: Duration::from_millis(100),
        }
    }
}

fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    humantime::parse_duration(&String::deserialize(from)?).map_err(serde::de::Error::custom)
}

/// Reads all apps of a file. With `has_test_users`, an app needs no issuer.
pub(crate) fn parse(
    text: &str,
    has_test_users: bool,
) -> Result<BTreeMap<String, Settings>, String> {
    let all: BTreeMap<String, Settings> =
        toml::from_str(text).map_err(|error| error.to_string())?;
    for (name, settings) in &all {
        let in_app = |reason| format!("app '{name}': {reason}");
        d1::check_name(name)
            .map_err(|_| in_app("its name must be of letters, digits, '-' and '_'".to_owned()))?;
        settings.check(has_test_users).map_err(in_app)?;
        let mut others = all.iter();
        if let Some(clash) = others.find_map(|(name, other)| settings.clash_with(name, other)) {
            return Err(in_app(clash));
        }
    }
    Ok(all)
}

impl Settings {
    /// Describes how users of the app `name` could access the data of this app's users. `None` if they cannot.
    fn clash_with(&self, name: &str, other: &Self) -> Option<String> {
        let is_by_claims = other.database.contains('{') && self.database.contains('{');
        let fills_template = self
            .template
            .as_deref()
            .is_some_and(|it| other.may_reach(it));
        if other.may_share_database(self) && other.users() != self.users() {
            Some(format!(
                "app '{name}' can reach the same database, but has another `issuer`, `token-type`, `require` or `claims`. Statements cannot tell \
                 the users of two apps apart: use one app, and let the statements check a claim"
            ))
        } else if other.may_share_database(self) && is_by_claims && other.database != self.database
        {
            Some(format!(
                "app '{name}' makes names of the same form from other claims, so equal values would open one database: give \
                 one `database` another prefix"
            ))
        } else if fills_template && other.issuer != self.issuer {
            Some(format!(
                "the users of app '{name}' can write to its template, and have another `issuer`. Their rows would belong to \
                 whoever has the same subject here: use a template that no app opens"
            ))
        } else {
            None
        }
    }

    /// Returns the settings that determine who the app's users are.
    fn users(
        &self,
    ) -> (
        Option<&str>,
        Option<TokenType>,
        &RequiredClaims,
        &MappedClaims,
    ) {
        let issuer = self.issuer.as_deref();
        (issuer, self.token_type, &self.require, &self.claims)
    }

    fn check(&self, has_test_users: bool) -> Result<(), String> {
        let is_for_test_users = has_test_users && self.issuer.is_none() && self.keys.is_none();
        if !is_for_test_users {
            if self.issuer.as_deref().is_none_or(str::is_empty) || self.keys.is_none() {
                return Err(
                    "it needs `issuer` and `keys`. Only `tidemark dev` runs an app without them"
                        .to_owned(),
                );
            }
            if !self.require.contains_key("aud") && !self.require.contains_key("azp") {
                return Err("`require` must name aud or azp. Otherwise the issuer's tokens for other services would open this app".to_owned());
            }
        }
        let is_plain = |value: &Json| value.is_string() || value.is_boolean() || value.is_i64();
        for (claim, wanted) in &self.require {
            if !is_plain(wanted)
                && !wanted
                    .as_array()
                    .is_some_and(|all| !all.is_empty() && all.iter().all(is_plain))
            {
                return Err(format!(
                    "require.{claim} must be a text, a whole number, a boolean, or a list of these"
                ));
            }
        }
        for name in self.claims.keys() {
            check_name(name).map_err(|reason| format!("claims: {reason}"))?;
            if name == "sub" {
                return Err(
                    "claims: $sub is always the token's subject, so give this claim another name"
                        .to_owned(),
                );
            }
        }
        let is_known = |name: &str| name == "sub" || self.claims.contains_key(name);
        let example = self.expand_name(|name| is_known(name).then(|| "0".repeat(32)));
        let example = example
            .map_err(|name| format!("database: {{{name}}} is neither sub nor one of `claims`"))?;
        d1::check_name(&example).map_err(|failure| format!("database: {failure}"))?;
        if let Some(template) = &self.template {
            d1::check_name(template).map_err(|failure| format!("template: {failure}"))?;
        }
        let UserLimits {
            calls_per_second,
            concurrent_calls,
            core,
            watches,
            sockets,
            sql_time,
        } = self.limits;
        let is_sound = calls_per_second > 0
            && ![concurrent_calls, watches, sockets].contains(&0)
            && (0.001..=1000.0).contains(&core)
            && (1..=60_000).contains(&sql_time.as_millis());
        is_sound.then_some(()).ok_or_else(|| {
            "limits: each must be above 0, core 0.001 to 1000, and sql-time 1ms to 1m".to_owned()
        })
    }

    /// Returns the name of a user's database. Claim values are hashed, because most are not valid in a database name.
    pub(crate) fn database_of<'t>(
        &self,
        claim: impl Fn(&str) -> Option<&'t Json>,
    ) -> Result<String, Failure> {
        let name = self.expand_name(|name| match claim(name)? {
            // Refuse values that unrelated users may share, such as `false` or an empty list, even if encoded as a string.
            Json::String(text) if !text.is_empty() && !text.starts_with(['[', '{']) => {
                Some(crate::short_hash(text))
            }
            Json::Number(number) => Some(crate::short_hash(&number.as_i64()?.to_string())),
            Json::String(_) | Json::Null | Json::Bool(_) | Json::Array(_) | Json::Object(_) => None,
        });
        name.map_err(|claim| {
            let text = format!("The token lacks the claim ${claim} as a text or a whole number, which chooses the database");
            Failure::new(FailureKind::Forbidden, text)
        })
    }

    /// Lists the mapped claims' names or JSON pointers in a token. A test user's token uses the names that statements use.
    pub(crate) fn claims_json(&self, has_test_users: bool) -> String {
        let of_test_users = self.claims.keys().filter(|_| has_test_users);
        let places: Json = self.claims.values().chain(of_test_users).cloned().collect();
        let escape = |unit: u16| match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => char::from(byte).to_string(),
            Ok(_) | Err(_) => format!("\\u{unit:04x}"),
        };
        places.to_string().encode_utf16().map(escape).collect()
    }

    /// Replaces each `{claim}` in the database's name. The error is the claim for which `digits` returned `None`.
    fn expand_name(&self, digits: impl Fn(&str) -> Option<String>) -> Result<String, &str> {
        let mut parts = self.database.split('{');
        let mut name = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (claim, rest) = part.split_once('}').ok_or(part)?;
            name.extend([&digits(claim).ok_or(claim)?, rest]);
        }
        Ok(name)
    }

    fn may_share_database(&self, other: &Self) -> bool {
        self.may_reach(&other.name_pattern())
    }

    fn name_pattern(&self) -> String {
        let shape = self.expand_name(|_| Some(ANY_DIGIT.repeat(32)));
        shape.unwrap_or_default()
    }

    /// Whether this app's database names can match `other`, which is a database name or a pattern of names.
    fn may_reach(&self, other: &str) -> bool {
        let one = self.name_pattern();
        let fits = |shape: u8, byte: u8| {
            shape == byte || (ANY_DIGIT.as_bytes() == [shape] && byte.is_ascii_hexdigit())
        };
        one.len() == other.len()
            && one
                .bytes()
                .zip(other.bytes())
                .all(|(a, b)| fits(a, b) || fits(b, a))
    }

    /// Returns where the keys come from. Paths are relative to `folder`.
    #[allow(
        clippy::disallowed_methods,
        reason = "settings are not on the node's disk"
    )]
    pub(crate) fn key_source(&self, folder: &Path) -> Result<Option<KeySource>, String> {
        let Some(keys) = &self.keys else {
            return Ok(None);
        };
        if !keys.contains("://") {
            let path = folder.join(keys);
            let set = std::fs::read(&path)
                .map_err(|error| error.to_string())
                .and_then(|it| KeySet::parse(tidemark_host::credential_text(&it).as_bytes()));
            set.map_err(|reason| format!("keys: '{}': {reason}", path.display()))?;
            return Ok(Some(KeySource::File(path)));
        }
        let url = keys
            .parse::<Uri>()
            .ok()
            .filter(|url| match (url.scheme_str(), url.host()) {
                (Some("https"), Some(_)) => true,
                (Some("http"), Some(host)) => {
                    host == "localhost"
                        || host
                            .trim_matches(['[', ']'])
                            .parse::<IpAddr>()
                            .is_ok_and(|it| it.is_loopback())
                }
                _ => false,
            });
        let url = url.ok_or_else(|| {
            format!(
                "keys: '{keys}' must be a file, an https:// URL, or an http:// URL on this machine"
            )
        })?;
        let trust = match &self.authorities {
            Some(file) => Trust::file(folder.join(file)).map_err(|error| {
                format!("authorities: {}", tidemark_protocol::with_causes(&error))
            })?,
            None => Trust::system(),
        };
        Ok(Some(KeySource::Url { url, trust }))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const APP: &str = "[a]\nissuer = 'one'\nkeys = 'https://id.example/keys'\nrequire = { aud = 'a' }\ndatabase = 'user-{sub}'\n";

    #[test]
    fn only_a_text_or_a_whole_number_chooses_a_database() {
        let all = parse(APP, false).unwrap();
        let database = |json: &str| {
            let claim: Json = serde_json::from_str(json).unwrap();
            all["a"].database_of(|_| Some(&claim)).ok()
        };
        assert_eq!(database("1").unwrap(), database("\"1\"").unwrap());
        for shared in ["false", "true", "null", "\"\"", "[]", "{}", "\"[]\"", "0.5"] {
            assert_eq!(database(shared), None, "{shared}");
        }
    }

    #[test]
    fn settings_that_would_let_strangers_in_are_refused() {
        let other = |issuer: &str, database: &str| {
            APP.to_owned()
                + &APP
                    .replace("[a]", "[b]")
                    .replace("one", issuer)
                    .replace("user-{sub}", database)
        };
        for good in [
            other("one", "user-{sub}"),
            other("two", "org-{sub}"),
            other("two", "user-all"),
        ] {
            assert_eq!(parse(&good, false).unwrap().len(), 2);
        }
        for (text, reason) in [
            (APP.replace("aud =", "role ="), "must name aud or azp"),
            (APP.replace("'a' }", "[] }"), "require.aud must be"),
            (APP.replace("require", "requires"), "unknown field"),
            (APP.replace("issuer = 'one'", ""), "needs `issuer`"),
            (APP.replace("{sub}", "{org}"), "{org} is neither"),
            (
                format!("{APP}claims = {{ sub = '/email' }}"),
                "always the token's subject",
            ),
            (other("two", "user-{sub}"), "can reach the same database"),
            (
                other("one", "user-{org}").replace("require", "claims = { org = 'org' }\nrequire"),
                "from other claims",
            ),
            (
                other("two", "notes").replacen("require", "template = 'notes'\nrequire", 1),
                "can write to its template",
            ),
            (
                other("one", "user-{sub}").replacen("aud =", "role = 'admin', aud =", 1),
                "can reach the same database",
            ),
            (
                other("two", &format!("user-{}", "0f".repeat(16))),
                "can reach the same database",
            ),
        ] {
            let error = parse(&text, false).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
        let plain = parse(&APP.replace("https", "http"), false).unwrap();
        assert!(
            plain["a"]
                .key_source(Path::new(""))
                .unwrap_err()
                .contains("https://")
        );
    }
}
