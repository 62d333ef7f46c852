//! Mints tokens, signed with `--token-signing-key`. A node without that key forwards to the home cell's leader.
//!
//! A minted token never has more permissions or a later expiry than the requesting token. It also lacks the `administer`
//! permission, which minting requires, so its holder cannot evade a revocation by minting a replacement. Only a token for a migration
//! has it, for one database and a limited time.

use std::collections::BTreeSet;

use axum::response::Response;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};
use tidemark_gateway::access::{Claims, SigningKey};
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::table_rights::TableRule;
use tidemark_protocol::{CellId, Failure, Right, Rights};
use tidemark_router::forwarder::Effect;

use super::{Call, refuse, success, unsupported};
use crate::databases::flag;

/// The body of a request for a token.
#[derive(Deserialize)]
struct TokenRequest {
    #[serde(default)]
    permissions: Option<Map<String, Value>>,
    #[serde(default, deserialize_with = "not_null")]
    fine_grained_permissions: Option<Vec<TableRule>>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

impl TokenRequest {
    /// Refuses whatever is not honoured, even if it is empty. Ignoring a restriction would give the
    /// token more rights than requested.
    fn check(&self) -> Result<(), Failure> {
        let permissions = self.permissions.iter().flatten();
        let permissions = permissions
            .filter(|(name, it)| *name != "read_attach" || it["databases"].get(0).is_some());
        if let Some((name, _)) = permissions.chain(&self.others).next() {
            return Err(unsupported(
                &format!("'{name}' in the body of a request for a token"),
                "there is no ATTACH, rules for tables belong in fine_grained_permissions, and \
                 expiration, authorization and history belong in the URL",
            ));
        }
        if self.fine_grained_permissions.as_deref() == Some(&[]) {
            let reason = "an empty list allows nothing: leave it out to allow all tables";
            return Err(invalid_property("fine_grained_permissions", reason));
        }
        Ok(())
    }
}

fn not_null<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<TableRule>>, D::Error> {
    Vec::deserialize(from).map(Some)
}

impl Call<'_> {
    /// Mints a token for one database, or else for all.
    pub(super) async fn mint(&self, database: Option<&str>) -> Result<Response, Failure> {
        if let Some(key) = &self.gateway.signing_key {
            return self.sign(key, database).await;
        }
        let without_key = |_| async {
            let advice = "give the voters of the home cell a key with --token-signing-key";
            Ok(refuse(&Failure::bad_request(format!(
                "this cluster mints no tokens: {advice}"
            ))))
        };
        let home = self.gateway.route_to(self.caller, CellId::HOME);
        home.at_leader(
            self.head,
            self.body,
            Effect::Reads,
            &self.options,
            without_key,
        )
        .await
    }

    async fn sign(&self, key: &SigningKey, database: Option<&str>) -> Result<Response, Failure> {
        let asked: TokenRequest = self.read()?;
        asked.check()?;
        self.check_token_parameters()?;
        let rights: &[Right] = match self.parameter("authorization").as_deref() {
            None | Some("full-access") => &[Right::Schema],
            Some("read-only") => &[Right::Read],
            Some("migration") if database.is_some() && self.lifetime()?.is_some() => {
                &[Right::Schema, Right::Administer]
            }
            Some("migration") => {
                let reason = "'migration' needs a database and an expiration";
                return Err(invalid_property("authorization", reason));
            }
            Some(other) => {
                let reason = format!("'{other}' is neither full-access nor read-only");
                return Err(invalid_property("authorization", reason));
            }
        };
        let mut rules = asked.fine_grained_permissions.unwrap_or_default();
        if !rules.is_empty() && rights.contains(&Right::Administer) {
            return Err(invalid_property(
                "authorization",
                "'migration' cannot be limited to tables",
            ));
        }
        for rule in &mut rules {
            rule.actions
                .retain(|it| Rights::from(rights[0]).has(it.right()));
        }
        let now_ms = self.gateway.environment.clock.unix_ms();
        let now = now_ms / 1000;
        let expires = self.lifetime()?.map(|seconds| now.saturating_add(seconds));
        let database = match database {
            Some(name) => Some(self.find(name).await?),
            None => None,
        };
        let named = database.as_ref().map(|it| (it.uuid, it.name.as_str()));
        self.caller.check_minting(named, rights[0])?;
        let mut members = Vec::from_iter(
            database
                .iter()
                .map(|it| ("generation", json!(it.restrictions.token_generation))),
        );
        if !self
            .gateway
            .credential_with(self.head, None)
            .allows_history()
        {
            members.push(("history", json!(false)));
        }
        let since_ms = match flag("history", self.parameter("history").as_deref())? {
            true => self.caller.since_ms(),
            false => self.caller.since_ms().max(now_ms),
        };
        members.extend((since_ms > 0).then(|| ("since", json!(since_ms))));
        let id = self.gateway.forwarder.new_request_id().to_string();
        let granted = named.map_or("*".to_owned(), |(uuid, _)| uuid.to_string());
        let whole = if rules.is_empty() { rights } else { &[] };
        members.extend((!rules.is_empty()).then(|| ("tables", json!({ &granted: rules }))));
        let claims = Claims {
            sub: Some(named.map_or(super::GROUP, |(_, name)| name).to_owned()),
            jti: Some(id.clone()),
            iat: Some(now),
            nbf: None,
            exp: expires.into_iter().chain(self.expiry()).min(),
            // Grant by UUID, since the name may be reused for another database.
            tidemark: Some(
                whole
                    .iter()
                    .map(|right| (*right, vec![granted.clone()]))
                    .collect(),
            ),
        };
        let token = key.sign_with(&claims, &members);
        if !self.gateway.authenticator.accepts(&token) {
            let text = "this node would refuse the token: add the public part of --token-signing-key to --token-key-file, at all nodes";
            return Err(Failure::bad_request(text));
        }
        self.caller.audit_minting(named, id).await;
        Ok(success(&json!({ "jwt": token })))
    }

    /// Refuses a parameter that is unknown, empty or repeated, because it would be ignored.
    fn check_token_parameters(&self) -> Result<(), Failure> {
        let mut unused = BTreeSet::from(["expiration", "authorization", "history"]);
        let query = self.head.uri.query().unwrap_or_default();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            if value.is_empty() || !unused.remove(&*name) {
                return Err(unsupported(
                    &format!("the parameter '{name}' with the value '{value}'"),
                    "a token takes expiration, authorization and history, each once and not empty",
                ));
            }
        }
        Ok(())
    }

    /// Returns the requested lifetime of the new token, in seconds.
    fn lifetime(&self) -> Result<Option<u64>, Failure> {
        let Some(text) = self.parameter("expiration").filter(|it| it != "never") else {
            return Ok(None);
        };
        let invalid = |_| {
            invalid_property(
                "expiration",
                format!("'{text}' is neither never nor a time such as 2w1d30m"),
            )
        };
        Ok(Some(
            humantime::parse_duration(&text).map_err(invalid)?.as_secs(),
        ))
    }

    /// Returns when the request's own token expires, in seconds since 1970.
    pub(super) fn expiry(&self) -> Option<u64> {
        self.gateway
            .credential_with(self.head, None)
            .expires_ms()
            .map(|ms| ms / 1000)
    }
}
