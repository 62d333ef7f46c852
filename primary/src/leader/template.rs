//! Creates a database as a copy of a template, which may be in another cell.
//!
//! Unlike a branch, the copy reserves its name before it reads the template. That way it cannot miss a schema migration. A rollout
//! migrates the template first, and then lists the databases to migrate, including reserved names. So the copy either starts with the
//! migration, or is in that list.
//!
//! The content always goes through the Raft log, so the copy's history does not depend on the template's. It has nothing of
//! the rows that were deleted in the template: see [`deleted_rows`].

mod deleted_rows;

use std::collections::HashSet;

use parking_lot::Mutex;
use tidemark_cells::name_exists;
use tidemark_history::PastState;
use tidemark_host::{Deadline, poll_until};
use tidemark_moves::past::Search;
use tidemark_protocol::attributes::DatabaseAccess;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::node::DatabaseInfo;
use tidemark_protocol::template::{FromTemplate, no_template};
use tidemark_protocol::transaction::RECORD_BYTES_MAX;
use tidemark_protocol::{Call, CatalogueEntry, CellId, Failure, FailureKind, Right, Seq};

use super::Leader;
use super::create::{Reservation, logged_bytes, not_created};
use crate::failures::{timed_out, within};
use crate::sabotage;
use crate::stall_timeout::step_deadline;

/// A template, and the cell that has it.
struct Template {
    cell: CellId,
    entry: CatalogueEntry,
}

/// A lock on a database name. Other requests to create that name wait, instead of making duplicate copies.
struct NameLock<'a> {
    names: &'a Mutex<HashSet<String>>,
    name: &'a str,
}

impl Drop for NameLock<'_> {
    fn drop(&mut self) {
        self.names.lock().remove(self.name);
    }
}

impl Leader<'_> {
    pub(crate) async fn create_from(
        &self,
        from: FromTemplate,
        call: Call,
    ) -> Result<DatabaseInfo, Failure> {
        let (deadline, request) = (Deadline::of(&call), call.request);
        // A first use of a database's UUID is a request for that database.
        if let (true, Ok(uuid)) = (from.is_first_use, from.name.parse())
            && self.cluster.has_uuid(self.term, uuid).await?
        {
            return Err(name_exists(&from.name));
        }
        let _turn = self.lock_name(&from.name, step_deadline(deadline)).await?;
        let before = self.find_earlier_creation(&from.name, request);
        if let Some(created) = within(step_deadline(deadline), before).await?? {
            return Ok(created);
        }
        let (erased_ms, template) = tokio::try_join!(
            self.check_not_deleted(&from),
            self.find_template(&from.template, step_deadline(deadline))
        )?;
        if template.entry.attributes.restrictions.access == DatabaseAccess::None
            && !call.rights.has(Right::Administer)
        {
            let text = format!("The template '{}' is suspended", from.template);
            return Err(Failure::new(FailureKind::Forbidden, text));
        }
        let mut create = from.settings(&template.entry)?;
        create.attributes.restrictions.users_since_ms = erased_ms;
        let mut early = None;
        if sabotage::reads_template_first() {
            early = Some(self.read_template(&template, deadline).await?);
        }
        let creation = self
            .register_unfinished(&create)
            .await
            .map_err(not_created)?;
        let reserved = match self.reserve_name(creation, request).await? {
            Reservation::Granted(reserved) => reserved,
            Reservation::Before(created) => return Ok(created),
        };
        let read = async {
            match early {
                Some(content) => Ok(content),
                None => self.read_template(&template, deadline).await,
            }
        };
        // Check again: the home cell is only sure to have recorded an earlier deletion of this name once it has granted the name.
        let (now_erased_ms, content) = tokio::try_join!(self.check_not_deleted(&from), read)?;
        if now_erased_ms != erased_ms {
            return Err(Failure::unavailable(format!(
                "a database named '{}' was erased meanwhile; nothing happened, try again",
                from.name
            )));
        }
        let mut statements = Vec::new();
        if let Some(content) = content {
            let written =
                self.write_without_deleted_rows(reserved.database(), &create, content, deadline);
            statements.extend(written.await.map_err(not_created)?);
        }
        self.finish(reserved, &from.name, request, statements, false)
            .await
    }

    async fn lock_name<'t>(
        &'t self,
        name: &'t str,
        deadline: Deadline,
    ) -> Result<NameLock<'t>, Failure> {
        let names = &self.copying_names;
        let has_turn = poll_until(deadline.remaining(), || {
            names.lock().insert(name.to_owned())
        });
        match has_turn.await {
            true => Ok(NameLock { names, name }),
            false => Err(timed_out(deadline.limit)),
        }
    }

    /// Refuses creation on first use if a database of this name was deleted: a new one would hide an accidental deletion. After an
    /// erasure, only a later token may begin anew, so that a page that is still open does not. Returns the time of that erasure, or 0.
    async fn check_not_deleted(&self, from: &FromTemplate) -> Result<u64, Failure> {
        let name = &from.name;
        if !from.is_first_use {
            return Ok(0);
        }
        let text = if self.cluster.was_deleted(self.term, name).await? {
            format!(
                "The database {name} was deleted, so it is not created on first use: undelete it, or create it from its template"
            )
        } else {
            let erased_ms = self.cluster.erased_ms(name).await?.unwrap_or(0);
            if from.issued_ms >= erased_ms {
                return Ok(erased_ms);
            }
            format!(
                "The database {name} was erased, and only a token that was issued (iat) after that creates a new one: sign in \
                 again, or create it from its template"
            )
        };
        Err(Failure::new(FailureKind::NoDatabase, text))
    }

    async fn find_template(
        &self,
        name_or_id: &str,
        deadline: Deadline,
    ) -> Result<Template, Failure> {
        let directory = &self.catalogue.directory;
        if let Some(entry) = self.catalogue.require()?.find(name_or_id).cloned() {
            let cell = directory.own();
            return Ok(Template { cell, entry });
        }
        let found = match directory.has_cells() {
            true => directory.find(name_or_id, deadline).await?,
            false => None,
        };
        let found = found.ok_or_else(|| no_template(name_or_id))?;
        let (cell, entry) = (found.cell, found.entry);
        Ok(Template { cell, entry })
    }

    /// Returns the newest state of a template, unless it was never written to.
    async fn read_template(
        &self,
        Template { cell, entry }: &Template,
        deadline: Deadline,
    ) -> Result<Option<(Origin, PastState)>, Failure> {
        let read = async {
            let search = Search::new(&*self.history, step_deadline(deadline));
            let found = search.newest(*cell, entry.uuid).await?;
            let (database, position) = (found.stay.id, found.position);
            if position.seq == Seq::ZERO {
                return Ok(None);
            }
            let state = self.history.open_without_copy(&found, deadline).await?;
            if logged_bytes(state.pages().hashes().len()) > RECORD_BYTES_MAX {
                let text = format!(
                    "it has more than the {RECORD_BYTES_MAX} bytes that the log takes at once; create a branch instead"
                );
                return Err(Failure::too_large(text));
            }
            Ok(Some((Origin { database, position }, state)))
        };
        let read: Result<_, Failure> = within(deadline, read).await?;
        sabotage::wait_after_template().await;
        read.map_err(|failure| {
            let name = &entry.name;
            match failure.kind == FailureKind::NoDatabase {
                true => Failure::unavailable(format!(
                    "the template '{name}' was moved or deleted meanwhile; nothing happened, try again"
                )),
                false => Failure {
                    message: format!("the template '{name}' cannot be copied: {failure}"),
                    ..failure
                },
            }
        })
    }
}
