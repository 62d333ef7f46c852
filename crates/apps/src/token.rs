//! Verifies a user's token (RFC 7519), by the rules of RFC 8725.
//!
//! Of the header only `alg`, `kid`, `typ` and `crit` are read, so a token cannot bring its own key or name a URL. No claim is
//! read before the signature is verified.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value as Json;
use tidemark_protocol::{Failure, FailureKind, RequestId, Value};

use crate::account::Account;
use crate::app::App;
use crate::jwt::{Key, Token};
use crate::key_set::{ALGORITHMS, is_supported};
use crate::limits::UserLimits;
use crate::settings::TokenType;
use crate::test_users;
use crate::values::{self, Claims};

const TOKEN_BYTES_MAX: usize = 16 << 10;
/// OpenID Connect's limit on the length of a subject.
const SUBJECT_BYTES_MAX: usize = 255;
/// The issuer's clock may be this much ahead.
const LEEWAY_MS: u64 = 5000;
/// The claims whose text is a list with spaces (RFC 8693). Some issuers use the short name.
const SCOPE_CLAIMS: [&str; 2] = ["scope", "scp"];

/// The holder of a verified token, or a visitor.
#[derive(derive_more::Debug)]
#[debug("User({app:?})")]
pub struct User {
    pub app: Arc<App>,
    /// Empty only for a visitor.
    pub subject: String,
    /// The subject, and the claims that the app maps.
    pub claims: Claims,
    /// The name of the only database that the user may access.
    pub database: String,
    pub account: Arc<Account>,
    /// The time when the token was issued, in milliseconds since 1970. It is 0 if the token does not say, and the latest for a visitor.
    pub issued_ms: u64,
    /// The issuer's key that signed the token. `None` for a test user or a visitor.
    key: Option<Arc<Key>>,
    /// The time when the token expires, in milliseconds since 1970.
    until_ms: u64,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    typ: Option<String>,
    crit: Option<Json>,
}

impl App {
    /// Verifies a token and returns its user. May wait for the issuer's keys to be fetched.
    pub async fn verify(self: &Arc<Self>, token: &str, now_ms: u64) -> Result<User, Failure> {
        let malformed = || invalid_token("is no signed JSON Web Token");
        let token = Some(token)
            .filter(|text| text.len() <= TOKEN_BYTES_MAX)
            .and_then(Token::<Header>::parse)
            .filter(|token| token.signature.is_some())
            .ok_or_else(malformed)?;
        let header = &token.header;
        let kind = header.check()?;
        let (key, is_test_user) = match (&self.test_users, &self.keys) {
            (Some(users), _) if header.kid.as_deref() == Some(test_users::KEY_ID) => {
                (Arc::clone(&users.key), true)
            }
            (_, Some(keys)) => (
                keys.find(header.kid.as_deref(), &header.alg, now_ms)
                    .await?,
                false,
            ),
            (_, None) => {
                return Err(invalid_token(
                    "is not a test user's, and the app has no issuer",
                ));
            }
        };
        let payload = token.verify(&key, &header.alg);
        let payload = payload.ok_or_else(|| invalid_token("has a wrong signature"))?;
        let payload: Json = serde_json::from_slice(payload).map_err(|_| malformed())?;
        match is_test_user {
            true if payload["aud"] != self.name => return Err(invalid_token("is for another app")),
            true => {}
            false => self.check_is_for_app(kind, &payload)?,
        }
        let user = self.user_of(&payload, (!is_test_user).then_some(key), now_ms)?;
        user.check(now_ms).map(|()| user)
    }

    /// Returns the user of a request without a token, if the app admits visitors. They share one account, and their claims are NULL.
    pub fn visitor(self: &Arc<Self>) -> Option<User> {
        let limits = self.settings.visitors?.limits.or(UserLimits::OF_VISITORS);
        let names = self
            .settings
            .claims
            .keys()
            .cloned()
            .chain(["sub".to_owned()]);
        Some(User {
            app: Arc::clone(self),
            subject: String::new(),
            claims: names.map(|name| (name, Value::Null)).collect(),
            database: self.settings.database.clone(),
            account: self.accounts.of("", limits),
            issued_ms: u64::MAX,
            key: None,
            until_ms: u64::MAX,
        })
    }

    /// Fails unless the issuer has made the token for this app.
    fn check_is_for_app(&self, kind: TokenType, payload: &Json) -> Result<(), Failure> {
        if self.settings.token_type.is_some_and(|it| it != kind) {
            return Err(invalid_token(
                "is not of the type that the app requires (typ)",
            ));
        }
        if payload["iss"]
            .as_str()
            .is_none_or(|it| Some(it) != self.settings.issuer.as_deref())
        {
            return Err(invalid_token("is of another issuer (iss)"));
        }
        for (name, wanted) in &self.settings.require {
            let given = claim(payload, name).map_or(&[][..], items);
            let is_scope = SCOPE_CLAIMS.contains(&name.trim_start_matches('/'));
            let is_met = |it| given.contains(it) || (is_scope && has_scopes(given, it));
            if !items(wanted).iter().any(is_met) {
                return Err(invalid_token(&format!(
                    "lacks the value of `{name}` that the app requires"
                )));
            }
        }
        // Detect OpenID Connect logout tokens by their `events` claim, since they may have no special `typ`.
        if payload.get("events").is_some_and(Json::is_object) {
            return Err(invalid_token("is made for another purpose (events)"));
        }
        match payload.get("cnf") {
            Some(_) => Err(invalid_token(
                "is bound to a key of its holder (cnf), which nodes cannot check",
            )),
            None => Ok(()),
        }
    }

    fn user_of(
        self: &Arc<Self>,
        payload: &Json,
        key: Option<Arc<Key>>,
        now_ms: u64,
    ) -> Result<User, Failure> {
        let subject = payload["sub"]
            .as_str()
            .filter(|it| (1..=SUBJECT_BYTES_MAX).contains(&it.len()));
        let subject = subject.ok_or_else(|| {
            invalid_token("needs a subject (sub) that is a text of up to 255 bytes")
        })?;
        let until_ms =
            unix_ms(&payload["exp"]).ok_or_else(|| invalid_token("needs an expiry (exp)"))?;
        if payload
            .get("nbf")
            .is_some_and(|it| unix_ms(it).is_none_or(|from_ms| from_ms > now_ms + LEEWAY_MS))
        {
            return Err(invalid_token("is not valid yet (nbf)"));
        }
        let mut claims = Claims::from([("sub".to_owned(), subject.into())]);
        let given = |name: &str| {
            // A test user's token has each claim under the name that statements use.
            let place = self.settings.claims.get(name).filter(|_| key.is_some());
            claim(payload, place.map_or(name, String::as_str))
        };
        for name in self.settings.claims.keys() {
            // A claim that is there but cannot be bound must not pass for an absent one.
            let value = match given(name).filter(|it| !it.is_null() && *it != "") {
                Some(json) => values::claim(json),
                None => self
                    .settings
                    .optional_claims
                    .contains(name)
                    .then_some(Value::Null),
            };
            claims.extend(value.map(|value| (name.clone(), value)));
        }
        Ok(User {
            app: Arc::clone(self),
            subject: subject.to_owned(),
            database: self.settings.database_of(given)?,
            claims,
            account: self
                .accounts
                .of(subject, self.settings.limits.or(UserLimits::OF_USER)),
            issued_ms: unix_ms(&payload["iat"]).unwrap_or(0),
            key,
            until_ms,
        })
    }
}

impl Header {
    /// Returns the token's type, or fails if no app takes such a token.
    fn check(&self) -> Result<TokenType, Failure> {
        if !is_supported(&self.alg) {
            return Err(invalid_token(&format!(
                "must be signed with {ALGORITHMS} (alg)"
            )));
        }
        if self.crit.is_some() {
            return Err(invalid_token(
                "needs an extension that nodes do not know (crit)",
            ));
        }
        let kind = self.typ.as_deref().unwrap_or("jwt").to_ascii_lowercase();
        match kind.strip_prefix("application/").unwrap_or(&kind) {
            "jwt" => Ok(TokenType::General),
            "at+jwt" => Ok(TokenType::Access),
            _ => Err(invalid_token("is made for another purpose (typ)")),
        }
    }
}

impl User {
    pub fn is_visitor(&self) -> bool {
        self.subject.is_empty()
    }

    /// Fails if the token has expired, its key was withdrawn, or its app's settings have changed.
    pub fn check(&self, now_ms: u64) -> Result<(), Failure> {
        if now_ms >= self.until_ms {
            return Err(invalid_token("has expired"));
        }
        if self.app.is_replaced.load(Ordering::Relaxed) {
            return Err(Failure::unavailable(
                "The app's settings have changed: try again",
            ));
        }
        let keys = self.app.keys.as_ref().zip(self.key.as_ref());
        keys.map_or(Ok(()), |(keys, key)| keys.check(key, now_ms))
    }

    pub fn time_left(&self, now_ms: u64) -> Duration {
        Duration::from_millis(self.until_ms.saturating_sub(now_ms))
    }

    /// Scopes a client's request id to this user, so that another user cannot get the stored response by reusing the id.
    pub fn request_id(&self, chosen: RequestId) -> RequestId {
        let identity =
            serde_json::json!([self.app.settings.issuer, self.subject, chosen.to_string()]);
        RequestId::from_bytes(crate::hash128(&identity.to_string()))
    }
}

/// Returns the items of a list, or else the value itself.
fn items(json: &Json) -> &[Json] {
    json.as_array()
        .map_or(std::slice::from_ref(json), Vec::as_slice)
}

/// Whether each word of `wanted` is a word in `given`.
fn has_scopes(given: &[Json], wanted: &Json) -> bool {
    let granted = given
        .iter()
        .filter_map(Json::as_str)
        .flat_map(|it| it.split(' '));
    let is_granted = |scope| granted.clone().any(|it| it == scope);
    wanted
        .as_str()
        .is_some_and(|all| all.split(' ').all(is_granted))
}

/// Finds a claim by a JSON pointer such as `/org/id`, or else by its name.
fn claim<'j>(payload: &'j Json, place: &str) -> Option<&'j Json> {
    match place.starts_with('/') {
        true => payload.pointer(place),
        false => payload.get(place),
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn unix_ms(seconds: &Json) -> Option<u64> {
    Some((seconds.as_f64()? * 1000.0) as u64)
}

/// Builds an authentication failure. `reason` completes "The token …".
pub(crate) fn invalid_token(reason: &str) -> Failure {
    Failure::new(FailureKind::Unauthenticated, format!("The token {reason}"))
}
