//! Filters the node's lists down to the entries that the caller may see.

use std::borrow::Cow;

use tidemark_protocol::cluster::{ClusterMap, CommitScope};
use tidemark_protocol::node::{
    DatabaseList, DatabaseStatus, DeletedDatabase, FirstAnswer, ListDatabases, Outcome,
    RevokedToken,
};
use tidemark_protocol::{DatabaseId, Failure, LocalId, RequestId, Right, Rights};
use tokio::task::yield_now;

use super::{Caller, Permissions};
use crate::http::options::RequestOptions;

/// The node is asked for this many databases at a time.
const PIECE: usize = 10_000;

impl Caller<'_> {
    /// Lists only the databases on which the request has some permission.
    pub async fn databases(&self, list: ListDatabases) -> Result<DatabaseList, Failure> {
        if self.sees_all() {
            return self.guard.node.databases(list).await;
        }
        let only = match &self.permissions {
            Ok(Permissions::Granted(grants)) => grants.names(),
            Ok(_) | Err(_) => None,
        };
        let mut wanted = ListDatabases {
            only: only.map(|names| names.into_iter().map(str::to_owned).collect()),
            offset: 0,
            limit: PIECE as u64,
            ..list
        };
        let (mut databases, mut total) = (Vec::new(), 0);
        loop {
            let piece = self.guard.node.databases(wanted.clone()).await?.databases;
            wanted.after = piece.get(PIECE - 1).map(|last| last.name.clone());
            for database in piece {
                if self.rights_of(database.uuid, || Cow::Borrowed(&database.name)) != Rights::NONE {
                    let is_on_page = total >= list.offset && total - list.offset < list.limit;
                    databases.extend(is_on_page.then_some(database));
                    total += 1;
                }
            }
            if wanted.after.is_none() {
                return Ok(DatabaseList { databases, total });
            }
            yield_now().await;
        }
    }

    /// Returns the stored answer to a retried request, if the caller has the permission that the first attempt required.
    pub async fn first_answer(&self, request: RequestId) -> Result<Option<FirstAnswer>, Failure> {
        let first = self.guard.node.first_answer(request).await?;
        Ok(first.filter(|first| {
            let is_restore = matches!(first.outcome, Outcome::AlreadyRestored(_));
            let right = if is_restore {
                Right::Schema
            } else {
                Right::Administer
            };
            let names = [&first.name[..], &first.uuid.to_string()];
            self.rights_by(|grants| grants.on(&names)).has(right)
        }))
    }

    /// Checks the permission by UUID only, since the database's former name may now belong to another tenant.
    fn may_undelete(&self, deleted: &DeletedDatabase) -> bool {
        self.rights(deleted.uuid).has(Right::Administer)
    }

    /// Finds the database to undelete. If several had the name, returns the one deleted last.
    pub async fn resolve_deleted(
        &self,
        name_or_id: &str,
        options: &RequestOptions,
    ) -> Result<DatabaseId, Failure> {
        let call = options.left()?.call(Rights::NONE, None);
        if let Ok(uuid) = name_or_id.parse() {
            // The text may be a name too. Finding a UUID needs only its own cell, so a failed search for the name is ignored.
            let call = options.halved()?.left()?.call(Rights::NONE, None);
            let named = self.guard.node.deleted(call, Some(name_or_id)).await;
            let named = named.iter().flatten().filter(|it| self.may_undelete(it));
            let named = named.min_by_key(|it| it.is_undeleted).map(|it| it.uuid);
            let living = || self.guard.node.resolve(name_or_id);
            return Ok(named.or_else(living).unwrap_or(uuid));
        }
        if self.rights_for_name(name_or_id).has(Right::Administer) {
            let mut deleted = self.guard.node.deleted(call, Some(name_or_id)).await?;
            deleted.retain(|it| self.may_undelete(it));
            // A retry must still find the database that its first try has undeleted.
            if let Some(found) = deleted.iter().min_by_key(|it| it.is_undeleted) {
                return Ok(found.uuid);
            }
            if self.guard.node.resolve(name_or_id).is_none() {
                // Report "not found" only to a token that may see all deleted databases.
                self.check_everywhere(Right::Administer)?;
            }
        }
        self.require_id(name_or_id, options)
    }

    /// Returns the status of up to `limit` databases after `after`, of those on which the request has a permission.
    pub async fn statuses(
        &self,
        mut after: Option<LocalId>,
        limit: usize,
    ) -> Vec<(LocalId, DatabaseStatus)> {
        let mut found = Vec::new();
        while found.len() < limit {
            let mut piece = self.guard.node.statuses(after, PIECE).await;
            after = piece.get(PIECE - 1).map(|(place, _)| *place);
            piece.retain(|(_, status)| self.rights(status.uuid) != Rights::NONE);
            found.append(&mut piece);
            if after.is_none() {
                break;
            }
            yield_now().await;
        }
        found.truncate(limit);
        found
    }

    /// Builds the map of the cluster. `url` is this node's URL.
    pub async fn map(&self, url: Option<&str>) -> ClusterMap {
        let (summary, commits) = (self.guard.node.summary().await, self.commits().await);
        ClusterMap::drawn(&summary, commits, self.guard.node.cluster(), url)
            .with_children(&self.guard.node.children())
    }

    /// Whether the request has a permission on every database.
    pub fn sees_all(&self) -> bool {
        self.rights_by(|grants| grants.everywhere()) != Rights::NONE
    }

    /// Whether the request may administer every database. Unlike a check, this records no refusal.
    pub fn administers_all(&self) -> bool {
        self.rights_by(|grants| grants.everywhere())
            .has(Right::Administer)
    }

    /// Returns what the token grants on a database with this name and UUID, or on any database if `names` is empty.
    pub fn granted(&self, names: &[&str]) -> Rights {
        self.rights_by(|grants| match names {
            [] => grants.anywhere(),
            names => grants.on(names),
        })
    }

    /// Counts the transactions of the databases on which the request has a permission.
    async fn commits(&self) -> u64 {
        if self.sees_all() {
            return self.guard.node.commits(CommitScope::All).await;
        }
        let Ok(Permissions::Granted(grants)) = &self.permissions else {
            return 0;
        };
        let Some(names) = grants.names() else {
            let matches = |id, name: &str| grants.of(id, || name.into()) != Rights::NONE;
            return self
                .guard
                .node
                .commits(CommitScope::Matching(&matches))
                .await;
        };
        let resolve = |name| self.guard.node.resolve(name);
        let mut listed: Vec<_> = names.into_iter().filter_map(resolve).collect();
        listed.retain(|database| self.rights(*database) != Rights::NONE);
        listed.sort_unstable();
        listed.dedup();
        self.guard.node.commits(CommitScope::Listed(&listed)).await
    }

    /// Lists only the deleted databases that the request may undelete.
    pub async fn deleted(&self, options: &RequestOptions) -> Result<Vec<DeletedDatabase>, Failure> {
        let call = options.left()?.call(Rights::NONE, None);
        let mut deleted = self.guard.node.deleted(call, None).await?;
        deleted.retain(|it| !it.is_undeleted && self.may_undelete(it));
        Ok(deleted)
    }

    pub async fn last_move_ms(&self, database: DatabaseId) -> Result<Option<u64>, Failure> {
        self.check(database, Right::Administer)?;
        self.guard.node.last_move_ms(database).await
    }

    pub fn revoked(&self) -> Result<Vec<RevokedToken>, Failure> {
        self.check_everywhere(Right::Administer)?;
        Ok(self.guard.node.revoked())
    }
}
