//! Deletes and edits databases, and revokes tokens. Each is a write to the catalogue, and is retried like any write.

use tidemark_catalogue::answers::{self, AnswerRow};
use tidemark_catalogue::databases::{self, require_owned};
use tidemark_catalogue::settings::{self, ORIGIN, is_unmet, remove_setting, set_size_limit};
use tidemark_protocol::attributes::{FOREIGN_KEYS_OFF_MS, Oversize};
use tidemark_protocol::connection_state::TokenTag;
use tidemark_protocol::node::{
    DatabaseInfo, Deleted, EditDatabase, Outcome, RevokedToken, SizeLimit,
};
use tidemark_protocol::{DatabaseId, Failure, LocalId, Reads, RequestId, Statement};

use super::Leader;
use crate::catalogue::describe;
use crate::pipeline::WriteResult;

/// A repeated `PRAGMA foreign_keys=OFF` is written to the catalogue at most this often.
const FOREIGN_KEYS_OFF_RENEWAL_MS: u64 = 10_000;
/// The most tokens that a database lists for that PRAGMA.
const FOREIGN_KEYS_OFF_MAX: usize = 1024;

impl Leader<'_> {
    pub(crate) async fn delete(
        &self,
        uuid: DatabaseId,
        request: Option<RequestId>,
    ) -> Result<Deleted, Failure> {
        let database = self.catalogue.local(uuid);
        let entry = (self.catalogue.get()).and_then(|it| it.owned(database).cloned());
        let listed = entry.is_some();
        // With a request id, continue: the catalogue's writer detects whether an earlier try deleted the database.
        if !listed && request.is_none() {
            return Err(Failure::no_database(uuid));
        }
        if let Some(entry) = &entry
            && entry.attributes.restrictions.delete_protection
        {
            return Err(delete_protection(&entry.name));
        }
        let revocation = self.shipper.leases.revoke(database).await;
        let last_deletion_ms = match &entry {
            Some(entry) => answers::last_deletion_ms(&*self.catalogue, entry.final_name()).await?,
            None => None,
        };
        // A database whose creation never finished cannot be undeleted, so its last state need not be saved.
        let is_named = entry.as_ref().is_some_and(|it| !it.is_unfinished());
        let lacks_last_state = is_named && !self.history.keep_last_state(database).await?;
        let _no_writes = self.context.write_fences.stop_for_deletion(database);
        let has_ended = match self.databases.peek(database) {
            Some(handle) => handle.wait_for_last_writes().await,
            None => true,
        };
        let writes = self.databases.last_writes(database).await?;
        let delete = databases::delete(database);
        // Undeleting by name picks the latest deletion, so keep deletion times increasing even if the clocks disagree.
        let now_ms = self.now_ms();
        let deleted_ms = last_deletion_ms.map_or(now_ms, |last| now_ms.max(last + 1));
        let recorded = self
            .history
            .record_deletion(database, deleted_ms, has_ended);
        // If the deletion is not recorded, remove the size limit: only an undeletion would need it.
        let forget_limit = || Vec::from_iter(listed.then(|| set_size_limit(database, None)));
        let mut statements = recorded.unwrap_or_else(forget_limit);
        statements.push(delete);
        statements.extend(listed.then(|| remove_setting(ORIGIN, database)));
        if let Some(entry) = entry {
            let random = &*self.context.environment.random;
            let key = request.unwrap_or_else(|| RequestId::from_bytes(random.bytes16()));
            let outcome = match lacks_last_state {
                true => Outcome::DeletedWithoutHistory,
                false => Outcome::Deleted,
            };
            let row = AnswerRow::new(key, &entry, &outcome, deleted_ms);
            let expiry_ms = self.context.environment.clock.expiry_ms();
            statements.extend(row.record_deletion(&writes, expiry_ms, random));
        }
        let write = Box::pin(self.write_if_owned((database, uuid), statements, request));
        let deleted = self.change_catalogue(Some(revocation), write).await?;
        if !listed && !deleted.wrote {
            return Err(Failure::no_database(uuid));
        }
        self.cluster.wait_for_outbox().await;
        // The request that has overtaken this one may have deleted another database.
        if listed && deleted.repeated {
            return Err(answers::already_answered());
        }
        Ok(Deleted { lacks_last_state })
    }

    pub(crate) async fn edit(
        &self,
        uuid: DatabaseId,
        edit: EditDatabase,
        request: Option<RequestId>,
    ) -> Result<DatabaseInfo, Failure> {
        let database = self.catalogue.local(uuid);
        let (entry, mut info) = {
            let catalogue = self.catalogue.require()?;
            let entry = catalogue.owned(database);
            let entry = entry.ok_or_else(|| Failure::no_database(uuid))?;
            let info = describe(&catalogue, entry, self.membership.region_of_leader());
            (entry.clone(), info)
        };
        if edit != EditDatabase::default() {
            // Always update the database's row: only that makes nodes reload its size limit and attributes.
            let mut statements = vec![databases::set_replicated(database, edit.replicated)];
            info.replicated = edit.replicated.unwrap_or(info.replicated);
            if let Some(SizeLimit(limit)) = edit.size_limit {
                info.size_limit = limit;
                statements.push(set_size_limit(database, limit));
                // The writer notes nothing while the file is within its limit, so it would not learn of a higher one.
                let limit = limit.or(self.context.database_bytes_max);
                if let Some(old) = entry.attributes.oversize
                    && limit.is_none_or(|limit| limit > old.limit)
                {
                    let raised = limit.map(|limit| Oversize {
                        limit,
                        base: old.base.max(limit),
                    });
                    statements.extend(settings::set_oversize(database, raised));
                }
            }
            if let Some(reads) = edit.reads {
                info.reads = reads.unless_default();
                statements.extend(settings::set_reads(database, reads));
            }
            if let Some(is_protected) = edit.delete_protection {
                info.restrictions.delete_protection = is_protected;
                statements.extend(settings::set_delete_protection(database, is_protected));
            }
            if let Some(is_protected) = edit.drop_protection {
                info.restrictions.drop_protection = Some(is_protected);
                statements.extend(settings::set_drop_protection(database, is_protected));
            }
            if edit.access.is_some() || edit.rotates_tokens {
                let restrictions = &mut info.restrictions;
                let wanted = edit
                    .access
                    .filter(|_| edit.unless_access != Some(restrictions.access));
                restrictions.access = wanted.unwrap_or(restrictions.access);
                restrictions.token_generation += u32::from(edit.rotates_tokens);
                statements.extend(settings::restrict(database, &edit));
            }
            statements.extend(self.record_answer(request, &entry, &Outcome::Edited(info.clone())));
            let mut revocation = None;
            if edit.reads.is_some_and(|reads| reads != Reads::Global) {
                revocation = Some(self.shipper.leases.revoke(database).await);
            }
            let write = Box::pin(self.write_if_owned((database, uuid), statements, request));
            let written = self.change_catalogue(revocation, write).await?;
            self.cluster.wait_for_outbox().await;
            // Another try has overtaken this one, so `info` may describe an edit that has not happened.
            if written.repeated {
                return Err(answers::already_answered());
            }
        }
        Ok(info)
    }

    pub(super) async fn store_oversize(
        &self,
        database: LocalId,
        oversize: Oversize,
    ) -> Result<(), Failure> {
        let mut statements = vec![require_owned(database), databases::touch(database)];
        statements.extend(settings::set_oversize(database, Some(oversize)));
        self.write_catalogue(statements, None).await?;
        self.catalogue.refresh_after_write().await
    }

    /// Notes a token's `PRAGMA foreign_keys` for its other connections. The catalogue has it, so it
    /// outlasts a failover or a move.
    pub(crate) async fn note_foreign_keys(
        &self,
        uuid: DatabaseId,
        token: TokenTag,
        are_on: bool,
    ) -> Result<(), Failure> {
        let catalogue = self.catalogue.require()?;
        let database = catalogue.local(uuid);
        let entry = catalogue.owned(database);
        let attributes = &entry.ok_or_else(|| Failure::no_database(uuid))?.attributes;
        let (tag, now_ms) = (token.to_string(), self.now_ms());
        let mut others = attributes.foreign_keys_off.clone();
        let is_known = match others.remove(&tag) {
            Some(at_ms) => !are_on && now_ms.abs_diff(at_ms) < FOREIGN_KEYS_OFF_RENEWAL_MS,
            None => are_on,
        };
        if is_known {
            return Ok(());
        }
        let mut statements = vec![databases::touch(database)];
        let sent_ms = (!are_on).then_some(now_ms);
        statements.extend(settings::set_foreign_keys_off(database, &tag, sent_ms));
        for (ended, _) in others.extract_if(.., |_, at| now_ms.abs_diff(*at) >= FOREIGN_KEYS_OFF_MS)
        {
            statements.extend(settings::set_foreign_keys_off(database, &ended, None));
        }
        if others.len() >= FOREIGN_KEYS_OFF_MAX && !are_on {
            return Err(Failure::bad_request(format!(
                "{FOREIGN_KEYS_OFF_MAX} tokens have sent PRAGMA foreign_keys=OFF to this database within ten minutes, and no ON: use one token for longer"
            )));
        }
        drop(catalogue);
        self.write_if_owned((database, uuid), statements, None)
            .await?;
        self.catalogue.refresh_after_write().await
    }

    /// Writes to the catalogue, unless the database has moved to another cell by the time the statements run.
    pub(super) async fn write_if_owned(
        &self,
        (database, uuid): (LocalId, DatabaseId),
        mut statements: Vec<Statement>,
        request: Option<RequestId>,
    ) -> Result<WriteResult, Failure> {
        if self.catalogue.directory.has_cells() {
            statements.insert(0, require_owned(database));
        }
        match self.write_catalogue(statements, request).await {
            Err(failure) if is_unmet(&failure) => {
                // Refresh first: the gateway will now look up the database, and must not find it in this cell.
                self.catalogue.refresh_after_write().await?;
                Err(Failure::no_database(uuid))
            }
            written => written,
        }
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
            return Err(Failure::bad_request(text));
        }
        let revoke = settings::revoke(&token, self.context.environment.clock.expiry_ms());
        self.write_catalogue(revoke, None).await?;
        self.catalogue.refresh_after_write().await
    }
}

/// Returns the error that refuses to delete or erase a protected database.
pub(super) fn delete_protection(name: &str) -> Failure {
    Failure::bad_request(format!(
        "database '{name}' has delete protection: end that with `tidemark db edit {name} --delete-protection false`"
    ))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tidemark_catalogue::{statement, text};
    use tidemark_protocol::catalogue::HiddenReason;
    use tidemark_protocol::placement::CellId;

    use super::*;
    use crate::testing::start_with_database;

    /// Both requests find the database, but a move to another cell commits before their catalogue writes run.
    #[tokio::test]
    async fn a_deletion_or_an_edit_behind_a_move_fails_and_changes_nothing() {
        let (_directory, primary, handle, _) = start_with_database().await;
        let (leader, id) = (primary.resources.leader().unwrap(), handle.id());
        let cells = statement("INSERT INTO settings VALUES ('cell', 0)", []);
        leader.write_catalogue(vec![cells], None).await.unwrap();
        primary.catalogue.refresh().await.unwrap();

        let given = text(HiddenReason::Given(CellId(1)).name(id, "orders"));
        let give = statement("UPDATE databases SET name = ?", [given]);
        let uuid = id.uuid_if_first();
        let request = Some(RequestId::from_bytes([1; 16]));
        let edit = EditDatabase {
            replicated: Some(false),
            size_limit: None,
            access: None,
            unless_access: None,
            rotates_tokens: false,
            delete_protection: None,
            drop_protection: None,
            reads: None,
        };
        let (gave, deleted, edited) = tokio::join!(
            leader.write_catalogue(vec![give], None),
            leader.delete(uuid, request),
            leader.edit(uuid, edit, None),
        );
        assert!(gave.unwrap().wrote);
        let retried = leader.delete(uuid, request).await;
        for result in [deleted.map(drop), edited.map(drop), retried.map(drop)] {
            assert_eq!(result, Err(Failure::no_database(uuid)));
        }
        assert!(primary.catalogue.get().unwrap().get(id).unwrap().replicated);
    }
}
