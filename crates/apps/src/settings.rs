//! Reads and checks the operator's file of apps. It is TOML, with one table for each app.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use hyper::Uri;
use serde::Deserialize;
use serde_json::Value as Json;
use tidemark_host::redact;
use tidemark_net::Trust;
use tidemark_protocol::d1;
use tidemark_protocol::{Failure, FailureKind, is_loopback_host};

use crate::key_set::KeySet;
use crate::keys::KeySource;
use crate::limits::{GivenLimits, Visitors};
use crate::statements::check_name;

/// The wildcard for one hexadecimal digit in a pattern of database names.
const ANY_DIGIT: &str = "?";
/// The claims by which issuers say for which service or client a token is.
const RECIPIENT_CLAIMS: [&str; 3] = ["aud", "azp", "client_id"];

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
    /// The names in `claims` that are bound as NULL if a token lacks them.
    #[serde(default)]
    pub(crate) optional_claims: BTreeSet<String>,
    pub(crate) database: String,
    pub(crate) template: Option<String>,
    #[serde(default)]
    pub(crate) limits: GivenLimits,
    pub(crate) visitors: Option<Visitors>,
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

/// Reads all apps of a file. With `has_test_users`, an app needs no issuer.
pub(crate) fn parse(
    text: &str,
    has_test_users: bool,
) -> Result<BTreeMap<String, Settings>, String> {
    let all: BTreeMap<String, Settings> = toml::from_str(text).map_err(|error| {
        redact::toml_error(text, error.span().map(|it| it.start), error.message())
    })?;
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
                "app '{name}' can reach the same database, but has another `issuer`, `token-type`, `require`, `claims` or `optional-claims`. \
                 Statements cannot tell the users of two apps apart: use one app, and let the statements check a claim"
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
    fn users(&self) -> impl PartialEq {
        (
            &self.issuer,
            self.token_type,
            &self.require,
            &self.claims,
            &self.optional_claims,
        )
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
            if !RECIPIENT_CLAIMS
                .iter()
                .any(|it| self.require.contains_key(*it))
            {
                return Err("`require` must name aud, azp or client_id. Otherwise the issuer's tokens for other services would open this app".to_owned());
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
        for name in &self.optional_claims {
            if !self.claims.contains_key(name) {
                return Err(format!(
                    "optional-claims: '{name}' is not one of `claims`: add it there"
                ));
            }
            if self.database.contains(&format!("{{{name}}}")) {
                return Err(format!(
                    "optional-claims: '{name}' chooses the database, so every token needs it"
                ));
            }
        }
        if self.visitors.is_some() && self.database.contains('{') {
            let text = "visitors have no claims to choose a database: admit them to an app whose `database` is a plain name";
            return Err(text.to_owned());
        }
        self.visitors.map_or(Ok(()), Visitors::check)?;
        self.limits.check()
    }

    /// Returns the name of a user's database. Claim values are hashed, because most are not valid in a database name.
    pub(crate) fn database_of<'t>(
        &self,
        claim: impl Fn(&str) -> Option<&'t Json>,
    ) -> Result<String, Failure> {
        let name = self.expand_name(|name| match claim(name)? {
            // Refuse values that unrelated users may share, such as `false` or an empty list, even if encoded as a string.
            Json::String(text) if is_identifier(text) => Some(crate::short_hash(text)),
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
            // Name the setting as it is written, because any text looks like a path once it is joined to a folder.
            let named = if path.exists() {
                &path
            } else {
                Path::new(keys)
            };
            set.map_err(|reason| format!("keys: {}: {reason}", redact::path(named)))?;
            return Ok(Some(KeySource::File(path)));
        }
        let url = keys
            .parse::<Uri>()
            .ok()
            .filter(|url| match (url.scheme_str(), url.host()) {
                (Some("https"), Some(_)) => true,
                (Some("http"), Some(host)) => is_loopback_host(host),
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

/// Whether a text is neither empty nor an encoded list or object. A GUID in braces is no object.
fn is_identifier(text: &str) -> bool {
    let is_guid =
        |it: &str| it.len() >= 32 && it.bytes().all(|it| it == b'-' || it.is_ascii_hexdigit());
    match text.strip_prefix('{') {
        Some(rest) => rest.split_once('}').is_some_and(|(it, _)| is_guid(it)),
        None => !text.is_empty() && !text.starts_with('['),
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
        assert!(database(r#""{3F2504E0-4F89-11D3-9A0C-0305E82C3301}""#).is_some());
        assert_eq!(database(r#""{}""#), None);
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
            (
                APP.replace("aud =", "role ="),
                "must name aud, azp or client_id",
            ),
            (APP.replace("'a' }", "[] }"), "require.aud must be"),
            (APP.replace("require", "requires"), "unknown field"),
            (APP.replace("issuer = 'one'", ""), "needs `issuer`"),
            (APP.replace("{sub}", "{org}"), "{org} is neither"),
            (
                format!("{APP}optional-claims = ['sub']"),
                "not one of `claims`",
            ),
            (
                APP.replace("{sub}", "{org}") + "claims.org = 'o'\noptional-claims = ['org']",
                "chooses the database",
            ),
            (
                other("one", "user-{sub}").replace("require", "claims.r = 'r'\nrequire")
                    + "optional-claims = ['r']",
                "can reach the same database",
            ),
            (format!("{APP}visitors = {{}}"), "visitors have no claims"),
            (
                APP.replace("{sub}", "all") + "visitors.max-age = '1ms'",
                "whole seconds",
            ),
            (
                APP.replace("{sub}", "all") + "visitors.limits.core = 0",
                "visitors.limits",
            ),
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
