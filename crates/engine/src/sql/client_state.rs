//! Gives each client its own PRAGMA settings and counters, although all clients share the SQLite connections.
//!
//! 1. Before a request, [`Sql::apply_client_state`] applies the client's saved state to the connection.
//! 2. SQLite ignores the client's PRAGMA assignments, and [`Sql::emulate_pragma`] carries them out and tracks them instead.
//! 3. After the request, [`Sql::state`] returns the state to save for the client's next request.
//! 4. After the transaction, [`Sql::reset_settings`] restores the defaults.
//!
//! `Sql::settings` always matches what SQLite has set. Step 4 must not read the database: it runs right after SQLite's commit, before
//! the committed pages are readable again.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString};

use tidemark_protocol::connection_state::{ConnectionState, Counters, FOREIGN_KEYS, is_on};
use tidemark_protocol::{Right, Rules};

use super::double_quotes::{DoubleQuotes, Work};
use super::lost_pragma::LostPragma;
use super::run::Run;
use super::table_rights::{TableCheck, listing_of};
use super::{Access, Sql, engine_error};
use crate::error::EngineError;
use crate::ffi::Prepared;
use crate::owner::Admission;
use crate::sabotage;
use crate::sql::authorizer::pragmas::{
    CASE_SENSITIVE_LIKE, DOUBLE_QUOTED_STRINGS, Pragma, SETTINGS, Setting,
};

/// A statement that does nothing: SQLite ignores a PRAGMA that it does not know.
pub(super) const NO_OP: &CStr = c"PRAGMA tidemark_nothing";

impl Sql {
    /// Applies a client's saved counters and settings to this connection.
    pub(super) fn apply_client_state(
        &mut self,
        state: &ConnectionState,
    ) -> Result<(), EngineError> {
        self.connection.set_counters(state.counters);
        self.set_all(&state.settings)
    }

    /// The state of the client's connection now.
    pub(crate) fn state(&self) -> ConnectionState {
        ConnectionState {
            counters: self.connection.counters(),
            settings: self.settings.clone(),
            token: None,
        }
    }

    /// Resets the connection to its defaults, and drops its temporary objects. Call it only after the transaction, because
    /// `defer_foreign_keys` must hold until the commit.
    pub(crate) fn reset_settings(&mut self) -> Result<(), EngineError> {
        self.close_temporary()?;
        // In D1 all clients share the counters of one connection.
        if !self.connection.policy().as_d1 {
            self.connection.set_counters(Counters::default());
        }
        self.set_all(&BTreeMap::new())
    }

    fn set_all(&mut self, wanted: &BTreeMap<String, i64>) -> Result<(), EngineError> {
        if *wanted == self.settings {
            return Ok(());
        }
        SETTINGS.iter().try_for_each(|setting| {
            let value = wanted.get(setting.name).copied();
            self.set(setting, value.unwrap_or(setting.default))
        })
    }

    /// Runs `work` with foreign keys off, and turns them on again.
    pub(super) fn without_foreign_keys<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> T,
    ) -> Result<T, EngineError> {
        let mut settings = self.settings.clone();
        settings.insert(FOREIGN_KEYS.to_owned(), 0);
        self.set_all(&settings)?;
        let done = work(self);
        settings.remove(FOREIGN_KEYS);
        self.set_all(&settings).map(|()| done)
    }

    fn get(&self, setting: &Setting) -> i64 {
        let value = self.settings.get(setting.name).copied();
        value.unwrap_or(setting.default)
    }

    fn set(&mut self, setting: &Setting, value: i64) -> Result<(), EngineError> {
        if self.get(setting) == value {
            return Ok(());
        }
        let name = setting.name;
        let turned = if name == FOREIGN_KEYS {
            // Use the C API, because `PRAGMA foreign_keys` has no effect inside a transaction.
            self.connection.enforce_foreign_keys(value != 0)
        } else if setting.affects_sql {
            if name == CASE_SENSITIVE_LIKE && value != 0 {
                // Load the schema first: after this PRAGMA, SQLite cannot parse a schema that has LIKE in an index.
                self.read_schema();
            }
            let literal = setting.literal(value);
            self.connection
                .run_internal(&text(format!("PRAGMA {name}={literal}")))
        } else {
            Ok(())
        };
        turned.map_err(|code| engine_error(&self.connection, code, "turn a switch"))?;
        if setting.affects_sql && !sabotage::keeps_statements_after_setting() {
            // SQLite compiles all statements again. Their facts would be stale: with foreign keys on, one may write to more tables.
            self.cached.clear();
        }
        if value == setting.default {
            self.settings.remove(name);
        } else {
            self.settings.insert(name.to_owned(), value);
        }
        Ok(())
    }

    /// Carries out a PRAGMA that SQLite was made to ignore. Returns a statement that produces its result.
    pub(super) fn emulate_pragma(
        &mut self,
        (pragma, value): &(Pragma, Option<String>),
        run: &mut Run<'_>,
    ) -> Result<Prepared, EngineError> {
        let answer = match pragma {
            Pragma::Setting(setting) => {
                let new = value.as_deref().and_then(setting.parse);
                let is_ignored = setting.name == FOREIGN_KEYS && self.is_in_transaction(run);
                if let Some(new) = new.filter(|_| !is_ignored && !run.describe_only) {
                    self.set(setting, new)?;
                    run.skipped_foreign_keys |= setting.name == FOREIGN_KEYS && new == 0;
                }
                // A script's own BEGIN hides the PRAGMA in SQLite too. A request has no BEGIN.
                if let Some(new) = new.filter(|_| is_ignored && run.options.rules == Rules::Request)
                    && run
                        .options
                        .admission
                        .is_some_and(Admission::has_drop_protection)
                    && run.lost_pragma != Some(LostPragma::OtherConnection)
                {
                    run.lost_pragma = (new == 0).then_some(LostPragma::InsideRequest);
                }
                if value.is_some() && !setting.echoes {
                    NO_OP.to_owned()
                } else if setting.affects_sql {
                    text(format!("PRAGMA {}", setting.name))
                } else {
                    let literal = setting.literal(self.get(setting));
                    text(format!("SELECT {literal} AS {}", setting.column()))
                }
            }
            Pragma::Constant(answer) => (*answer).to_owned(),
            Pragma::CheckDrops => {
                if run.options.rules == Rules::Script {
                    self.drop_check.get_or_insert_default().is_requested = true;
                }
                c"SELECT 1 AS check_drops".to_owned()
            }
            Pragma::CheckDoubleQuotes => {
                if run.options.rules == Rules::Script {
                    self.begin_work(Work::Migration);
                }
                NO_OP.to_owned()
            }
            Pragma::IgnoreSizeLimit => {
                let is_allowed = run.options.rights.has(Right::Administer);
                self.purpose.is_migration |= is_allowed && value.as_deref().is_none_or(is_on);
                NO_OP.to_owned()
            }
            Pragma::TableRights => {
                let connection = &self.connection;
                let listing = run
                    .tables
                    .as_ref()
                    .map(|rights| TableCheck { connection, rights }.listing());
                let listing = listing.unwrap_or_else(|| Ok(listing_of(&[])));
                text(listing.map_err(|code| engine_error(connection, code, "list the tables"))?)
            }
            Pragma::DataVersion => {
                // A transaction keeps the snapshot whose number it has seen.
                self.read_schema();
                self.has_read_header = true;
                // SQLite begins at 1.
                let version = run.options.seq.0 + 1;
                text(format!("SELECT {version} AS data_version"))
            }
            Pragma::DoubleQuotes => match value {
                Some(value) => {
                    return self.prepare_double_quotes_change(match is_on(value) {
                        true => DoubleQuotes::Allowed,
                        false => DoubleQuotes::Refused,
                    });
                }
                None => {
                    let allows = u8::from(self.double_quotes()?.allows());
                    text(format!("SELECT {allows} AS {DOUBLE_QUOTED_STRINGS}"))
                }
            },
            Pragma::Inspect
            | Pragma::Header
            | Pragma::Fixed
            | Pragma::Guarded(_)
            | Pragma::Refused(_)
            | Pragma::NoOp => NO_OP.to_owned(),
        };
        self.substitute(&answer)
    }

    /// Compiles a statement of our own that runs in the place of the client's.
    pub(super) fn substitute(&self, sql: &CStr) -> Result<Prepared, EngineError> {
        let prepared = self.connection.prepare_internal(sql);
        let failed = |code| engine_error(&self.connection, code, "answer a PRAGMA");
        let mut prepared = prepared.map_err(failed)?;
        prepared.facts_mut().pragma = true;
        Ok(prepared)
    }

    /// Whether a transaction is open from the client's point of view. SQLite ignores `foreign_keys` inside one.
    fn is_in_transaction(&self, run: &Run<'_>) -> bool {
        match run.options.rules {
            Rules::Script => run.has_open_begin,
            // D1 always ignores `foreign_keys`. Under D1's limits it works only as a write's first statement, for migrations.
            Rules::Request if self.connection.policy().as_d1 => {
                run.options.stays_open || run.statement > 0 || run.options.access == Access::Read
            }
            Rules::Request => run.options.stays_open || !run.has_only_pragmas,
        }
    }
}

fn text(sql: String) -> CString {
    CString::new(sql).expect("our names and numbers have no zero byte")
}
