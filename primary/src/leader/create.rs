//! Creates databases.
//!
//! A branch or an undeleted database begins with content. The content and the catalogue entry are separate transactions, and a crash
//! or a disconnect between them must not leave a half-created database visible. So it is created in this order:
//!
//! 1. The catalogue lists it under a hidden temporary name ([`CatalogueEntry::unfinished_name`]). Voters and replicas hold it from now on.
//! 2. Its first transaction brings the content, whose checksum must be that of the requested state. Large content bypasses the Raft
//!    log if possible: the members make their own [`copies`].
//! 3. The catalogue gives it its name, under the client's request id. All clients see it from now on.
//!
//! This leader or the next one removes a database that does not reach step 3.
//!
//! With several cells, an empty database takes these steps too, and step 3 must reserve the name at the home cell
//! ([`tidemark_cells::Cluster::claim`]).

mod copies;

use tidemark_archive::Link;
use tidemark_catalogue::settings::{FORMER, FormerIdentity, ORIGIN, set_setting};
use tidemark_catalogue::{databases, erasures, no_op};
use tidemark_cells::{Claimed, name_exists};
use tidemark_history::PastPages;
use tidemark_host::{Deadline, timestamp};
use tidemark_protocol::attributes::Attributes;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::node::{CreateDatabase, DatabaseInfo, Outcome};
use tidemark_protocol::transaction::RECORD_BYTES_MAX;
use tidemark_protocol::{
    CatalogueEntry, DatabaseId, Failure, FailureKind, LocalId, PAGE_SIZE, RequestId, Seq, Statement,
};
use tokio::sync::RwLockReadGuard;

use super::{Leader, LeaderResources};
use crate::catalogue::describe;
use crate::failures::{not_leading, within};
use crate::history::history_behind_error;
use crate::stall_timeout::{commit_deadline, with_stall_timeout};

/// The disk space that a new database needs, including its history and its row in the catalogue.
const EMPTY_DATABASE_BYTES: u64 = 64 << 10;

/// How a request for a database with content is carried out.
pub(crate) enum Plan {
    /// An earlier try of the request created this database.
    Done(DatabaseInfo),
    Create(NewDatabase),
}

pub(crate) struct NewDatabase {
    pub(super) create: CreateDatabase,
    pub(super) request: Option<RequestId>,
    /// The parent of a branch, or the deleted database that is being undeleted.
    pub(super) source: DatabaseId,
    /// The state that the database starts from. `None` for an empty database.
    pub(super) origin: Option<Origin>,
    /// Whether the client asked for whichever state is the newest.
    pub(super) is_present: bool,
    /// The pages of the origin, if they came from another cell.
    pub(super) content: Option<PastPages>,
    /// For an undeletion, the database's identity before it was deleted.
    pub(super) former: Option<FormerIdentity>,
    /// For an undeletion, whether the restored state cannot be proved to be the database's last.
    pub(super) may_lack_writes: bool,
    /// Further statements that are committed when the database gets its name.
    pub(super) settings: Vec<Statement>,
}

/// Marks a database as being created by a request, until that request ends.
pub(crate) struct Creation<'a> {
    resources: &'a LeaderResources,
    pub(super) database: LocalId,
}

impl<'a> Creation<'a> {
    pub(super) fn begin(resources: &'a LeaderResources, database: LocalId) -> Self {
        resources.creating.lock().insert(database);
        Self {
            resources,
            database,
        }
    }
}

impl Drop for Creation<'_> {
    fn drop(&mut self) {
        self.resources.creating.lock().remove(&self.database);
        // Wake the catalogue task, which removes the database if its creation did not finish.
        self.resources.context.catalogue_changed.notify_one();
    }
}

/// The outcome of reserving the name of a database that is being created.
pub(super) enum Reservation<'a> {
    Granted(ReservedName<'a>),
    /// An earlier try of the request created this database.
    Before(DatabaseInfo),
}

/// A database that is being created, and whose name is reserved.
pub(super) struct ReservedName<'a> {
    creation: Creation<'a>,
    created_at: String,
    /// Statements that must be committed in the transaction that names the database.
    inherited: Vec<Statement>,
    /// In a cluster of one cell, this guard keeps a second cell from joining meanwhile.
    _alone: Option<RwLockReadGuard<'a, ()>>,
}

impl ReservedName<'_> {
    pub(super) fn database(&self) -> LocalId {
        self.creation.database
    }
}

impl<'a> Leader<'a> {
    /// Creates an empty database.
    pub(crate) async fn create(
        &self,
        create: CreateDatabase,
        request: Option<RequestId>,
    ) -> Result<DatabaseInfo, Failure> {
        let name = create.name.clone();
        if let Some(_alone) = self.cluster.alone().await {
            return self
                .add_to_catalogue(self.new_database_id(), create, request, None)
                .await;
        }
        // Fail early if the home cell is unreachable: each failed creation would queue another update for its registry.
        if (self.cluster.is_home_unreachable() || self.was_written(&name, request).await?)
            && let Some(created) = self.find_earlier_creation(&name, request).await?
        {
            return Ok(created);
        }
        let creation = self
            .register_unfinished(&create)
            .await
            .map_err(not_created)?;
        self.give_name(creation, &name, request, Vec::new(), false)
            .await
    }

    pub(super) fn new_database_id(&self) -> LocalId {
        let random = self.context.environment.random.bytes16();
        LocalId::first(DatabaseId::new(
            uuid::Builder::from_random_bytes(random).into_uuid(),
        ))
    }

    /// Adds a database to the catalogue and describes it, unless an earlier try of the request did so under another UUID.
    pub(super) async fn add_to_catalogue(
        &self,
        id: LocalId,
        create: CreateDatabase,
        request: Option<RequestId>,
        origin: Option<Origin>,
    ) -> Result<DatabaseInfo, Failure> {
        self.config.regions.check(&create, &self.config.region)?;
        let room = &self.context.disk_room;
        // On a full disk, still accept a retry whose earlier try succeeded.
        if let Err(full) = room.check(&self.consensus, EMPTY_DATABASE_BYTES, true)
            && !self.was_written(&create.name, request).await?
        {
            return Err(full);
        }
        let placement = match &create.jurisdiction {
            Some(name) => Some(self.membership.check_jurisdiction(name, self.term).await?),
            None => None,
        };
        let entry = CatalogueEntry {
            id,
            uuid: id.uuid_if_first(),
            moves: 0,
            name: create.name,
            created_at: timestamp(self.now_ms()),
            primary_location_hint: create.primary_location_hint,
            jurisdiction: create.jurisdiction,
            replicated: create.replicated,
            size_limit: create.size_limit,
            attributes: Attributes {
                reads: create.attributes.reads.or(Some(self.config.database_reads)),
                ..create.attributes
            }
            .into(),
        };
        self.check_name_is_no_uuid(entry.final_name()).await?;
        let region = self.membership.region_of_leader();
        let created = describe(&*self.catalogue.require()?, &entry, region);
        let mut statements = databases::insert(&entry);
        statements.extend(origin.map(|origin| set_setting(ORIGIN, id, origin)));
        let listed = self.commit_name(&entry, created, statements, request).await;
        drop(placement);
        listed
    }

    /// Fails if a name is the UUID of another database, since requests and tokens could then mean either. New UUIDs are random, so
    /// none will be equal to a name.
    async fn check_name_is_no_uuid(&self, name: &str) -> Result<(), Failure> {
        match name.parse() {
            // The error is not "exists already", after which a program would use the other database.
            Ok(uuid) if self.cluster.has_uuid(self.term, uuid).await? => Err(Failure::bad_request(
                format!("'{name}' cannot be a name, because it is or was the UUID of a database"),
            )),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Commits the statements that give a database its name. Returns `created`, or the answer to an earlier try.
    async fn commit_name(
        &self,
        entry: &CatalogueEntry,
        created: DatabaseInfo,
        mut statements: Vec<Statement>,
        request: Option<RequestId>,
    ) -> Result<DatabaseInfo, Failure> {
        statements.extend(self.record_answer(request, entry, &Outcome::Created(created.clone())));
        let written = self.write_catalogue(statements, request).await;
        let written = written.map_err(|failure| map_name_conflict(failure, &entry.name))?;
        self.catalogue.refresh_after_write().await?;
        match request.filter(|_| written.repeated) {
            Some(request) => self.replay_creation(&entry.name, request).await,
            None => Ok(created),
        }
    }

    /// Returns the database that an earlier try of the request created. Fails if another database has the name.
    pub(super) async fn find_earlier_creation(
        &self,
        name: &str,
        request: Option<RequestId>,
    ) -> Result<Option<DatabaseInfo>, Failure> {
        let was_written = self.was_written(name, request).await?;
        // The database may have been created in another cell, or have moved there.
        if self.cluster.uses_registry()
            && !(was_written && self.catalogue.require()?.find(name).is_some())
            && let Some(created) = self.cluster.check_name(self.term, name, request).await?
        {
            return Ok(Some(created));
        }
        match request.filter(|_| was_written) {
            Some(request) => self.replay_creation(name, request).await.map(Some),
            None => Ok(None),
        }
    }

    /// Whether this cell has committed an earlier try of the request. Fails if another of its databases has the name.
    async fn was_written(&self, name: &str, request: Option<RequestId>) -> Result<bool, Failure> {
        self.check_name_is_no_uuid(name).await?;
        let holder = self.catalogue.require()?.find(name).map(|it| it.moves);
        // This probe writes nothing. If its result reports a write, it is the stored result of an earlier try.
        let probe = vec![no_op()];
        if request.is_some() && self.write_catalogue(probe, request).await?.wrote {
            self.catalogue.refresh_after_write().await?;
            return Ok(true);
        }
        // Only the home cell records which request created a database that has moved here.
        match holder {
            Some(0) => Err(name_exists(name)),
            Some(_) | None => Ok(false),
        }
    }

    pub(super) async fn execute_plan(
        &self,
        plan: Plan,
        deadline: Deadline,
    ) -> Result<DatabaseInfo, Failure> {
        match plan {
            Plan::Done(created) => Ok(created),
            Plan::Create(new) => self.create_with_content(new, deadline).await,
        }
    }

    async fn create_with_content(
        &self,
        new: NewDatabase,
        deadline: Deadline,
    ) -> Result<DatabaseInfo, Failure> {
        let filled = self.fill(&new, deadline).await;
        let (creation, origin) = filled.map_err(not_created)?;
        let database = creation.database;
        let mut statements = Vec::from_iter(origin);
        statements.extend(
            new.former
                .map(|former| set_setting(FORMER, database, former)),
        );
        statements.extend(new.settings);
        self.give_name(
            creation,
            &new.create.name,
            new.request,
            statements,
            new.may_lack_writes,
        )
        .await
    }

    /// Reserves and commits the name, with further statements (step 3). If the home cell reports that an earlier try created a
    /// database, returns that one.
    async fn give_name(
        &self,
        creation: Creation<'a>,
        name: &str,
        request: Option<RequestId>,
        statements: Vec<Statement>,
        may_lack_writes: bool,
    ) -> Result<DatabaseInfo, Failure> {
        match self.reserve_name(creation, request).await? {
            Reservation::Granted(reserved) => {
                self.finish(reserved, name, request, statements, may_lack_writes)
                    .await
            }
            Reservation::Before(created) => Ok(DatabaseInfo {
                may_lack_writes,
                ..created
            }),
        }
    }

    /// Reserves the name of an unfinished database at the home cell, if the cluster has several cells.
    pub(super) async fn reserve_name(
        &self,
        creation: Creation<'a>,
        request: Option<RequestId>,
    ) -> Result<Reservation<'a>, Failure> {
        let created_at = timestamp(self.now_ms());
        let alone = self.resources.cluster.alone().await;
        let claimed = match alone {
            Some(_) => Claimed::Granted(Vec::new()),
            None => {
                self.cluster
                    .claim(self.term, creation.database, &created_at, request)
                    .await?
            }
        };
        match claimed {
            Claimed::Granted(inherited) => Ok(Reservation::Granted(ReservedName {
                creation,
                created_at,
                inherited,
                _alone: alone,
            })),
            Claimed::Before(created) => {
                // The claim registered this try's duplicate database at the home cell. Remove it, and wait until that is reported.
                drop(creation);
                self.remove_unfinished().await;
                self.catalogue.refresh_after_write().await?;
                self.cluster.wait_for_outbox().await;
                Ok(Reservation::Before(*created))
            }
        }
    }

    /// Commits a name that is reserved, with further statements.
    pub(super) async fn finish(
        &self,
        mut reserved: ReservedName<'_>,
        name: &str,
        request: Option<RequestId>,
        mut statements: Vec<Statement>,
        may_lack_writes: bool,
    ) -> Result<DatabaseInfo, Failure> {
        let (database, now) = (reserved.database(), &reserved.created_at);
        let unfinished = self.catalogue.require()?.get(database).cloned();
        let entry = CatalogueEntry {
            name: name.to_owned(),
            created_at: now.clone(),
            ..unfinished.ok_or_else(not_leading)?
        };
        let created = DatabaseInfo {
            may_lack_writes,
            ..self.describe_with_size(&entry).await?
        };
        statements.append(&mut reserved.inherited);
        statements.insert(0, databases::finish(database, name, now));
        let created = self
            .commit_name(&entry, created, statements, request)
            .await?;
        let cells = self.catalogue.directory.cells();
        if cells.is_some_and(|cells| cells.lacks_backup(cells.own)) {
            tracing::warn!(
                database = name,
                "a database is created in a cell without a backup: start a voter of this cell with --backup URL"
            );
        }
        Ok(created)
    }

    /// Lists the database as unfinished and writes its content (steps 1 and 2). For the statement, see [`Self::write_content`].
    async fn fill(
        &self,
        new: &NewDatabase,
        deadline: Deadline,
    ) -> Result<(Creation<'a>, Option<Statement>), Failure> {
        let Some(origin) = new.origin else {
            return Ok((self.register_copy(new).await?, None));
        };
        let (catalogue, archive) = (self.catalogue.require()?, self.history.archive()?);
        let pages = match &new.content {
            Some(content) => content.hashes().len().try_into().unwrap_or(u32::MAX),
            None => {
                let kept = self.history.pin_origin(&catalogue, origin);
                match with_stall_timeout(deadline, || archive.progress(), kept).await? {
                    Err(lacking) if new.is_present && lacking.kind == FailureKind::BadRequest => {
                        return Err(history_behind_error(archive));
                    }
                    pages => pages?,
                }
            }
        };
        let bytes = logged_bytes(pages as usize);
        let is_large = self.consensus.is_interleaved(bytes);
        if is_large && new.content.is_none() {
            let room = &self.context.disk_room;
            room.check_copy(&self.consensus, bytes as u64)?;
            let creation = self.register_copy(new).await?;
            let link = Link {
                database: creation.database,
                origin,
                pages,
            };
            if within(deadline, self.copy_everywhere(link)).await?? {
                let recorded = set_setting(ORIGIN, creation.database, origin);
                return Ok((creation, Some(recorded)));
            }
        }
        check_size(catalogue.uuid_of(origin.database), bytes)?;
        let content = self
            .history
            .build(&catalogue, origin.database, origin.position);
        let content = match new.content.clone() {
            Some(fetched) => fetched,
            None => within(deadline, content).await??.into(),
        };
        let creation = self.register_copy(new).await?;
        let recorded = self
            .write_content(creation.database, origin, content, deadline)
            .await?;
        Ok((creation, recorded))
    }

    /// Commits the initial content through Raft (step 2). For large content, returns a catalogue statement that records the origin,
    /// so that replicas do not serve the database while their copy is still empty.
    pub(super) async fn write_content(
        &self,
        database: LocalId,
        origin: Origin,
        content: PastPages,
        deadline: Deadline,
    ) -> Result<Option<Statement>, Failure> {
        let (handle, pages) = (
            self.databases.handle(database).await?,
            content.hashes().len(),
        );
        let deadline = commit_deadline(deadline, pages);
        let written = handle.restore(content, None, |_| Vec::new(), None, self.term, deadline);
        let (got, wanted) = (written.await?.position.checksum, origin.position.checksum);
        if got != wanted {
            let text = format!("the new database has the checksum {got}, expected {wanted}");
            return Err(Failure::internal(text));
        }
        let is_large = self.consensus.is_interleaved(logged_bytes(pages));
        Ok(is_large.then(|| set_setting(ORIGIN, database, origin)))
    }

    /// Adds the hidden catalogue entry (step 1), then checks that the source is not erased. A later erasure finds the entry.
    async fn register_copy(&self, new: &NewDatabase) -> Result<Creation<'a>, Failure> {
        let creation = self.register_unfinished(&new.create).await?;
        erasures::refuse_erased(&*self.catalogue, new.source).await?;
        Ok(creation)
    }

    pub(super) async fn register_unfinished(
        &self,
        create: &CreateDatabase,
    ) -> Result<Creation<'a>, Failure> {
        let database = self.new_database_id();
        let creation = Creation::begin(self.resources, database);
        let unfinished = CreateDatabase {
            name: CatalogueEntry::unfinished_name(database, &create.name),
            ..create.clone()
        };
        self.add_to_catalogue(database, unfinished, None, None)
            .await?;
        Ok(creation)
    }

    /// Returns the answer to a creation that this cell has committed before.
    async fn replay_creation(
        &self,
        name: &str,
        request: RequestId,
    ) -> Result<DatabaseInfo, Failure> {
        let first = self.cluster.first_answer(request).await?;
        let entry = self.catalogue.require()?.find(name).cloned();
        match (first.map(|it| it.outcome), entry) {
            (Some(Outcome::Created(created)), _) if created.name == name => Ok(created),
            // The first try went to a leader that ran 0.2.0, which keeps no answers.
            (None, Some(entry)) => self.describe_with_size(&entry).await,
            (Some(_), _) | (None, None) => {
                let text = format!(
                    "database '{name}' was not created, because an earlier request with this request id has taken \
                     effect: use a new id to create it"
                );
                Err(Failure::bad_request(text))
            }
        }
    }

    /// Describes a database, with its size if it has content and that can be read.
    pub(super) async fn describe_with_size(
        &self,
        entry: &CatalogueEntry,
    ) -> Result<DatabaseInfo, Failure> {
        let catalogue = self.catalogue.require()?;
        let described = describe(&catalogue, entry, self.membership.region_of_leader());
        let position = self.databases.position(entry.id);
        if position.is_none_or(|position| position.seq == Seq::ZERO) {
            return Ok(described);
        }
        let measured = self.catalogue.measure(&catalogue, described.clone());
        Ok(measured.await.unwrap_or(described))
    }

    /// Removes the databases that have no name, unless a request is still creating them.
    pub(super) async fn remove_unfinished(&self) {
        let Some(catalogue) = self.catalogue.get() else {
            return;
        };
        for entry in catalogue.unfinished() {
            let (database, name) = (entry.id, entry.final_name());
            if self.creating.lock().contains(&database) {
                continue;
            }
            let delete = databases::delete_unfinished(entry);
            if let Err(error) = self.write_catalogue(delete, None).await {
                tracing::warn!(%database, name, %error, "a database that was never finished remains");
            } else {
                tracing::info!(%database, name, "a database that was never finished is removed");
            }
        }
    }
}

/// Builds the request to create a database with the settings of `entry`.
pub(crate) fn with_settings_of(
    entry: &CatalogueEntry,
    name: String,
    attributes: Attributes,
) -> CreateDatabase {
    CreateDatabase {
        name,
        primary_location_hint: entry.primary_location_hint.clone(),
        jurisdiction: entry.jurisdiction.clone(),
        replicated: entry.replicated,
        size_limit: entry.size_limit,
        attributes,
    }
}

/// Returns the bytes that this many pages take in one transaction of the Raft log.
pub(super) fn logged_bytes(pages: usize) -> usize {
    pages * (PAGE_SIZE + 4)
}

/// Refuses a state that is too large for one transaction.
fn check_size(database: DatabaseId, bytes: usize) -> Result<(), Failure> {
    if bytes <= RECORD_BYTES_MAX {
        return Ok(());
    }
    let text = format!(
        "database {database} has {bytes} bytes, and the log takes at most {RECORD_BYTES_MAX} at once. The voters could not \
         copy it themselves: upgrade and start all of them, and see the leader's log for other reasons"
    );
    Err(Failure::too_large(text))
}

/// Rewords the failure of a write to the catalogue as D1 does, if another database has the name.
fn map_name_conflict(failure: Failure, name: &str) -> Failure {
    let taken = "UNIQUE constraint failed: databases.name";
    match failure.message.starts_with(taken) {
        true => name_exists(name),
        false => failure,
    }
}

/// Turns an unknown outcome of writing the content into a definite failure, because the database never gets its name.
pub(super) fn not_created(failure: Failure) -> Failure {
    if failure.kind != FailureKind::Unknown {
        return failure;
    }
    tracing::warn!(%failure, "the creation of a database is given up");
    Failure::unavailable(
        "the database was not created, because a commit did not end in time: try again",
    )
}

#[cfg(test)]
mod tests;
