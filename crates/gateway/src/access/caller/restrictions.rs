//! Reduces a signed token's permissions if the database is suspended or its tokens were rotated. Tokens that may administer the
//! database are exempt, so that migrations and exports still work.

use tidemark_protocol::attributes::DatabaseAccess;
use tidemark_protocol::node::OperationResult;
use tidemark_protocol::{DatabaseId, Failure, FailureKind, Right, Rights, failure_texts};

use super::{Caller, Permissions};
use crate::access::Grants;
use crate::access::audit::Object;

/// A signed token's permissions on one database.
#[derive(Clone, Copy)]
pub(super) struct CachedRights {
    pub(super) database: DatabaseId,
    pub(super) rights: Rights,
    /// The permissions that the token would have if the database had no restrictions.
    pub(super) granted: Rights,
    /// The reason why `rights` is less than `granted`.
    reason: Option<Reason>,
}

#[derive(Clone, Copy)]
enum Reason {
    Rotated,
    Erased,
    OnlyRead,
    Suspended,
}

impl From<Reason> for Failure {
    fn from(reason: Reason) -> Self {
        match reason {
            // This status prompts clients to fetch a new token.
            Reason::Rotated => Self::new(
                FailureKind::Unauthenticated,
                "The tokens of this database were rotated, so this one no longer opens it",
            ),
            Reason::Erased => Self::new(
                FailureKind::Unauthenticated,
                "The token was issued before its database was erased, so it does not open the new one: sign in again",
            ),
            Reason::OnlyRead => failure_texts::suspended_for_writes(),
            Reason::Suspended => failure_texts::suspended(),
        }
    }
}

impl Caller<'_> {
    pub(super) fn apply_restrictions(
        &self,
        grants: &Grants,
        database: DatabaseId,
        granted: Rights,
    ) -> CachedRights {
        let mut known = CachedRights {
            database,
            rights: granted,
            granted,
            reason: None,
        };
        if granted == Rights::NONE || granted.has(Right::Administer) {
            return known;
        }
        let restrictions = self.guard.node.restrictions(database);
        let (rights, reason) = match restrictions.access {
            _ if grants
                .generation
                .is_some_and(|it| it < restrictions.token_generation) =>
            {
                (Rights::NONE, Reason::Rotated)
            }
            _ if grants.app.is_some() && grants.issued_ms < restrictions.users_since_ms => {
                (Rights::NONE, Reason::Erased)
            }
            access @ DatabaseAccess::Read => (access.limit(granted), Reason::OnlyRead),
            access @ (DatabaseAccess::Full | DatabaseAccess::None) => {
                (access.limit(granted), Reason::Suspended)
            }
        };
        (known.rights, known.reason) = (rights, (rights != granted).then_some(reason));
        known
    }

    /// Whether the restrictions of the last database have taken this permission from the token.
    pub(super) fn has_lost_right(&self, right: Right) -> bool {
        let cached = self.cached.lock();
        cached.is_some_and(|it| it.granted.has(right) && !it.rights.has(right))
    }

    /// If a suspension or token rotation caused a "forbidden" error, returns an error that names this cause instead.
    pub(super) fn explain_denial(&self, failure: Failure) -> Failure {
        let reason = self.cached.lock().and_then(|it| it.reason);
        reason
            .filter(|_| failure.kind == FailureKind::Forbidden)
            .map_or(failure, Failure::from)
    }

    /// Fails if a suspension or token rotation has removed permission to read a database. Writes no audit event.
    pub fn check_restrictions(&self, database: DatabaseId) -> Result<(), Failure> {
        let may_read = self.rights(database).has(Right::Read);
        let reason = self.cached.lock().and_then(|it| it.reason);
        reason
            .filter(|_| !may_read)
            .map_or(Ok(()), |it| Err(it.into()))
    }

    /// Judges a signed token again once a read has its state. The node may have been behind when the request came, and that state
    /// may have rows that were written after a revocation or a suspension.
    pub async fn check_after_read(&self, database: DatabaseId) -> Result<(), Failure> {
        let Ok(Permissions::Granted(grants)) = &self.permissions else {
            return self.check_token();
        };
        self.guard.node.wait_for_restrictions().await?;
        self.check_not_revoked()?;
        if let Some(known) = self.cached.lock().as_mut() {
            *known = self.apply_restrictions(grants, known.database, known.granted);
        }
        self.check_restrictions(database)
    }

    /// Fails unless the caller may mint a token with this permission, on one database or else on all.
    pub fn check_minting(
        &self,
        database: Option<(DatabaseId, &str)>,
        right: Right,
    ) -> Result<(), Failure> {
        for right in [Right::Administer, right] {
            let Some((uuid, name)) = database else {
                self.check_everywhere(right)?;
                continue;
            };
            if !self
                .rights_by(|grants| grants.on(&[name, &uuid.to_string()]))
                .has(right)
            {
                return Err(self.refuse(Failure::lacks(right), || Some(Object::named(name))));
            }
        }
        Ok(())
    }

    /// Records that the token with this identifier was minted.
    pub async fn audit_minting(&self, database: Option<(DatabaseId, &str)>, token: String) {
        let object = database.map_or_else(
            || Object::named("*"),
            |(uuid, name)| Object::database(Some(name.to_owned()), uuid),
        );
        let minted = std::future::ready(Ok(OperationResult::Nothing(())));
        // `run_audited` only returns the result of `minted`, which cannot fail.
        let _ = self
            .guard
            .audit
            .run_audited(
                "mint",
                self.who.clone(),
                object.with_source(Some(token)),
                minted,
            )
            .await;
    }
}
