//! Limits a token to its tables, on each way to a database's content.
//!
//! The engine checks statements, and needs only [`Caller::tables`]. What passes by SQL is narrowed to the open tables here, or
//! refused. Such a token never has the right `administer`.

use std::sync::Arc;

use serde::Deserialize;
use tidemark_host::Deadline;
use tidemark_protocol::TableAction::{self, DataRead};
use tidemark_protocol::changes::Tables;
use tidemark_protocol::difference::ObjectDifference;
use tidemark_protocol::dump::DumpOptions;
use tidemark_protocol::node::{Exposes, OperationResult};
use tidemark_protocol::sql::statements;
use tidemark_protocol::table_rights::LISTING;
use tidemark_protocol::value::without_params;
use tidemark_protocol::{
    DatabaseId, Execute, Executed, Failure, FailureKind, Freshness, Moment, Operation,
    ReadContract, Right, TableRights,
};

use super::{Caller, Permissions, Purpose};
use crate::access::Owner;

/// The answer to one statement.
#[derive(Deserialize)]
struct Listing {
    results: Rows,
}

#[derive(Deserialize)]
struct Rows {
    /// Each has a table's name, its type and its actions.
    rows: Vec<[String; 3]>,
}

/// The tables whose differences a caller may see.
pub(super) struct OpenTables {
    rights: Vec<Arc<TableRights>>,
    /// The open tables of one of the two states.
    present: Vec<String>,
}

impl Caller<'_> {
    /// Identifies the rights of a token that has rules for tables.
    pub fn table_tag(&self) -> Option<Owner> {
        match &self.permissions {
            Ok(Permissions::Granted(grants)) => grants.table_tag,
            Ok(Permissions::All) | Err(_) => None,
        }
    }

    /// Returns the tables to which the caller is limited in a database, or `None` if its rights hold for all of them.
    pub fn tables(&self, database: DatabaseId) -> Option<Arc<TableRights>> {
        self.table_tag()?;
        // If the database has just left this node, no grant matches its name, and so all its tables are closed.
        let tables = self.tables_named(
            database,
            &self.guard.node.name(database).unwrap_or_default(),
        )?;
        let mut actions = TableAction::allowed_by(self.rights(database).and(Right::Read.into()));
        (!actions.all(|it| tables.allows_everywhere(it))).then(|| Arc::new(tables))
    }

    fn tables_named(&self, database: DatabaseId, name: &str) -> Option<TableRights> {
        let Ok(Permissions::Granted(grants)) = &self.permissions else {
            return None;
        };
        grants.table_tag.map(|_| grants.on_tables(database, name))
    }

    /// Returns [`Self::tables`] if some table is closed to reading.
    pub fn readable_tables(&self, database: DatabaseId) -> Option<Arc<TableRights>> {
        self.tables(database).filter(|it| !it.reads_all())
    }

    /// Fails unless the caller may read all tables. `name` is that of a database which this node may not have.
    pub fn check_reads_all(
        &self,
        database: DatabaseId,
        name: &str,
        what: &str,
    ) -> Result<(), Failure> {
        let checked = (self.tables_named(database, name))
            .map_or(Ok(()), |it| it.check_everywhere(DataRead, what));
        checked.map_err(|failure| self.refuse_in(database, failure))
    }

    /// Fails unless the caller may read the table of this name.
    pub fn check_table(&self, database: DatabaseId, table: &str) -> Result<(), Failure> {
        let checked = self
            .tables(database)
            .map_or(Ok(()), |it| it.check(table, DataRead));
        checked.map_err(|failure| self.refuse_in(database, failure))
    }

    /// Returns the tables of a stream of changes: those that the client has asked for, or else all open ones.
    pub fn changed_tables(
        &self,
        database: DatabaseId,
        asked: Option<Tables>,
    ) -> Result<Option<Tables>, Failure> {
        match (self.readable_tables(database), asked) {
            (None, asked) => Ok(asked),
            (Some(_), Some(asked)) => {
                asked
                    .names()
                    .try_for_each(|it| self.check_table(database, it))?;
                Ok(Some(asked))
            }
            (Some(open), None) if open.readable_names().next().is_none() => {
                Err(self.refuse_in(database, no_table()))
            }
            (Some(open), None) => Tables::new(open.readable_names()).map(Some),
        }
    }

    /// Narrows an operation to the caller's tables, or refuses it. For a comparison, returns what its result may show.
    pub(super) async fn limit_operation(
        &self,
        operation: &mut Operation,
        deadline: Deadline,
    ) -> Result<Option<OpenTables>, Failure> {
        let rule = operation.rule();
        let (right, exposes) = (rule.right, rule.exposes);
        let Some(database) = rule.target.database() else {
            return Ok(None);
        };
        let (tables, readable) = (self.tables(database), self.readable_tables(database));
        if let Operation::Import(_, _, limit) = operation {
            *limit = tables;
        } else if let (Operation::Export(_, options, _), Some(_)) = (&mut *operation, &readable) {
            self.limit_export(database, options, None, deadline).await?;
        } else if let (Operation::ExportPast(_, at, options, _), Some(_)) =
            (&mut *operation, &readable)
        {
            self.limit_export(database, options, Some(*at), deadline)
                .await?;
        } else if let Operation::Compare(_, other, query) = operation {
            let rights =
                Vec::from_iter(readable.iter().cloned().chain(self.readable_tables(*other)));
            if rights.is_empty() {
                return Ok(None);
            }
            for (database, table) in [database, *other]
                .into_iter()
                .zip(query.table.iter().cycle())
            {
                self.check_table(database, table)?;
            }
            let present = match readable {
                Some(_) => self.open_tables(database, query.to, deadline).await?,
                None => self.open_tables(*other, query.from, deadline).await?,
            };
            return Ok(Some(OpenTables { rights, present }));
        } else if let (Operation::SuggestIndexes(_, sql), Some(_)) = (&*operation, &readable) {
            // The advice comes from the statistics of the statements' tables.
            for statement in Vec::from_iter(statements(sql)) {
                let plan = format!("EXPLAIN QUERY PLAN {statement}");
                self.query(database, &plan, None, deadline).await?;
            }
        } else if let (Exposes::PastRows(what) | Exposes::Pages(what), Some(tables)) =
            (exposes, tables)
        {
            let checked = TableAction::allowed_by(right.into())
                .try_for_each(|it| tables.check_everywhere(it, what));
            checked.map_err(|failure| self.refuse_in(database, failure))?;
        }
        Ok(None)
    }

    async fn limit_export(
        &self,
        database: DatabaseId,
        options: &mut DumpOptions,
        at: Option<Moment>,
        deadline: Deadline,
    ) -> Result<(), Failure> {
        let open = self.open_tables(database, at, deadline).await?;
        if let Some(closed) = (options.tables.iter())
            .find(|asked| !open.iter().any(|it| it.eq_ignore_ascii_case(asked)))
        {
            return Err(self.refuse_in(database, DataRead.refusal(closed)));
        } else if open.is_empty() {
            return Err(self.refuse_in(database, no_table()));
        } else if options.tables.is_empty() {
            options.tables = open;
        }
        Ok(())
    }

    /// Asks the engine which tables of a state the caller may read. It knows the indexes and shadow tables of the closed ones.
    async fn open_tables(
        &self,
        database: DatabaseId,
        at: Option<Moment>,
        deadline: Deadline,
    ) -> Result<Vec<String>, Failure> {
        let [listing]: [Listing; 1] =
            serde_json::from_slice(&self.query(database, LISTING, at, deadline).await?)
                .map_err(|error| Failure::internal(format!("read the open tables: {error}")))?;
        let is_open = |[_, kind, actions]: &[String; 3]| {
            ["table", "virtual"].contains(&&**kind)
                && actions.split(',').any(|it| it == DataRead.to_string())
        };
        Ok(listing
            .results
            .rows
            .into_iter()
            .filter(is_open)
            .map(|[name, ..]| name)
            .collect())
    }

    /// Runs a statement that only reads, on this node's copy.
    async fn query(
        &self,
        database: DatabaseId,
        sql: &str,
        at: Option<Moment>,
        deadline: Deadline,
    ) -> Result<bytes::Bytes, Failure> {
        let request = Execute {
            read: ReadContract::FirstUnconstrained,
            freshness: at.map_or(Freshness::Any, Freshness::At),
            ..Execute::new(
                self.call(database, deadline, None),
                database,
                vec![without_params(sql)],
            )
        };
        match self.execute_for(Purpose::Gateway, request).await? {
            Executed::Answer(answer) => Ok(answer.results),
            Executed::Forward(_) => Err(Failure::unavailable(
                "this node cannot read the database now",
            )),
        }
    }

    fn refuse_in(&self, database: DatabaseId, failure: Failure) -> Failure {
        self.refuse(failure, || Some(self.object(database)))
    }
}

impl OpenTables {
    /// Removes the closed tables from a comparison. A virtual table of the first state may have shown a closed table's rows.
    pub(super) fn filter(&self, result: &mut OperationResult) {
        let is_open = |it: &ObjectDifference| {
            let was_virtual = it
                .sql_before
                .as_ref()
                .map(|sql| sql.starts_with("CREATE VIRTUAL"));
            let is_known = was_virtual.map_or(self.present.contains(&it.name), |was| !was);
            is_known
                && self
                    .rights
                    .iter()
                    .all(|rights| rights.allows(&it.name, DataRead))
        };
        if let OperationResult::Comparison(comparison) = result {
            comparison
                .differences
                .retain(|it| it.kind != "table" || is_open(it));
        }
    }
}

fn no_table() -> Failure {
    Failure::new(
        FailureKind::Forbidden,
        "The token does not have the right 'read' for any table of this database",
    )
}
