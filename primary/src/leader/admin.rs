//! Deletes and edits databases, and revokes tokens. Each is a write to the catalogue, and is retried like any write.

use tidemark_protocol::catalogue::{ORIGIN, REVOKED};
use tidemark_protocol::node::{DatabaseInfo, EditDatabase, RevokedToken};
use tidemark_protocol::{DatabaseId, Failure, FailureKind, RequestId, Value};

use super::Leader;
use crate::catalogue::{SET_SETTING, describe, remove_setting, statement, text};
use crate::failures::no_database;

/// Expired tokens are refused without a record.
const FORGET_EXPIRED: &str =
    "DELETE FROM settings WHERE substr(key, 1, ?) = ? AND value BETWEEN 1 AND ?";

impl Leader<'_> {
    pub(crate) async fn delete(
        &self,
        database: DatabaseId,
        request: Option<RequestId>,
    ) -> Result<(), Failure> {
        let catalogue = self.catalogue.get();
        let listed = catalogue.is_some_and(|catalogue| catalogue.get(database).is_some());
        if !listed && !self.tracker.contact.is_fresh() {
            // Another leader may have created it.
            return Err(self.tracker.no_leader());
        }
        // With a request id, the catalogue's writer knows whether an earlier try deleted it.
        if !listed && request.is_none() {
            return Err(no_database(database));
        }
        let delete = statement("DELETE FROM databases WHERE uuid = ?", [text(database)]);
        let mut statements = self.record_deletion(database).unwrap_or_default();
        statements.push(delete);
        statements.extend(listed.then(|| remove_setting(ORIGIN, database)));
        // A retry that names a newer database of the same name deletes nothing, because its first try counts.
        let deleted = self.write_catalogue(statements, request).await?;
        if !listed && !deleted.wrote {
            return Err(no_database(database));
        }
        self.catalogue.refresh_after_write().await
    }

    pub(crate) async fn edit(
        &self,
        database: DatabaseId,
        edit: EditDatabase,
    ) -> Result<DatabaseInfo, Failure> {
        if let Some(replicated) = edit.replicated {
            let sql = "UPDATE databases SET replicated = ? WHERE uuid = ?";
            let update = statement(sql, [Value::Integer(replicated.into()), text(database)]);
            self.write_catalogue(vec![update], edit.request).await?;
            self.catalogue.refresh_after_write().await?;
        }
        let (catalogue, region) = (
            self.catalogue.require()?,
            self.membership.region_of_leader(),
        );
        let entry = catalogue.get(database);
        let entry = entry.ok_or_else(|| no_database(database))?;
        Ok(describe(&catalogue, entry, region))
    }

    /// Revokes a signed token. Doing so again changes nothing.
    pub(crate) async fn revoke(&self, token: RevokedToken) -> Result<(), Failure> {
        let catalogue = self.catalogue.require()?;
        let now = self.now_ms() / 1000;
        let counts = |known: &RevokedToken| known.expires.is_none_or(|expires| expires > now);
        let revoked = catalogue.revoked().filter(counts);
        if revoked.count() >= RevokedToken::COUNT_MAX && !catalogue.is_revoked(&token.id) {
            let text = format!(
                "{} tokens are revoked already, which is the most: change the key that signs them",
                RevokedToken::COUNT_MAX
            );
            return Err(Failure::new(FailureKind::BadRequest, text));
        }
        let seconds = |seconds: u64| Value::Integer(i64::try_from(seconds).unwrap_or(i64::MAX));
        let length = Value::Integer(i64::try_from(REVOKED.len()).expect("a few bytes"));
        let forget = statement(FORGET_EXPIRED, [length, text(REVOKED), seconds(now)]);
        let key = text(format!("{REVOKED}{}", token.id));
        let revoke = statement(SET_SETTING, [key, seconds(token.expires.unwrap_or(0))]);
        self.write_catalogue(vec![forget, revoke], None).await?;
        self.catalogue.refresh_after_write().await
    }
}
