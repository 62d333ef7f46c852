//! Signed tokens that are called back: settings of the catalogue, which every node reads.

use tidemark_protocol::catalogue::REVOKED;
use tidemark_protocol::node::RevokedToken;
use tidemark_protocol::{Failure, FailureKind, Statement, Value};

use crate::cell::Primary;
use crate::failures::not_leading;

/// Those that have expired are refused without it.
const FORGET: &str = "DELETE FROM settings WHERE substr(key, 1, ?) = ? AND value BETWEEN 1 AND ?";
const REVOKE: &str = "INSERT OR REPLACE INTO settings(key, value) VALUES (?, ?)";

impl Primary {
    /// Calls back a token. Doing it again changes nothing.
    pub(super) async fn revoke_token(&self, token: RevokedToken) -> Result<(), Failure> {
        let term = self.leading_soon().await?;
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        let now = self.environment.clock.unix_ms() / 1000;
        let counts = |known: &RevokedToken| known.expires.is_none_or(|expires| expires > now);
        let standing = catalogue.revoked().filter(counts);
        if standing.count() >= RevokedToken::COUNT_MAX && !catalogue.is_revoked(&token.id) {
            let text = format!(
                "{} tokens are revoked already, which is the most: change the key that signs them",
                RevokedToken::COUNT_MAX
            );
            return Err(Failure::new(FailureKind::BadRequest, text));
        }
        let seconds = |seconds: u64| Value::Integer(i64::try_from(seconds).unwrap_or(i64::MAX));
        let length = Value::Integer(i64::try_from(REVOKED.len()).expect("a few bytes"));
        let statements = [
            (
                FORGET,
                vec![length, Value::Text(REVOKED.to_owned()), seconds(now)],
            ),
            (
                REVOKE,
                vec![
                    Value::Text(format!("{REVOKED}{}", token.id)),
                    seconds(token.expires.unwrap_or(0)),
                ],
            ),
        ];
        let statements = statements.map(|(sql, params)| Statement {
            sql: sql.to_owned(),
            params,
        });
        let statements = statements.into();
        self.write_catalogue(statements, None, term).await?;
        // Committed all the same: to be sure, it may be done again.
        let refreshed = self.refresh_catalogue().await;
        refreshed.map_err(|error| Failure::new(FailureKind::Unknown, error.to_string()))
    }
}
