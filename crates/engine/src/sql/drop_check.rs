//! Fails a transaction that loses rows of other tables by a `DROP TABLE`.
//!
//! The check begins with a migration's `PRAGMA check_drops`, or with the first drop under foreign
//! keys, unless the database's drop protection is off. It ends with the request, or with the COMMIT
//! of an interactive transaction, so rows may be copied back until then.
//! [`super::table_drops`] follows the rows. Only the PRAGMA also refuses rows that were copied back twice.

use tidemark_protocol::connection_state::FOREIGN_KEYS;
use tidemark_protocol::failure_texts;
use tidemark_protocol::sql::{Head, SavepointOp, Verb};

use super::authorizer::StatementFacts;
use super::errors::{error_with_code, failure, own_error};
use super::run::Run;
use super::run_control::Control;
use super::table_drops::{BeforeStatement, DropEffects, Step};
use super::{Access, RunError, Sql};
use crate::ffi::Code;
use crate::owner::Admission;

const DOING: &str = "check what a DROP TABLE does to other tables";
/// The most savepoints that may be open once the check has begun. Each has a copy of the effects.
const SAVEPOINTS_MAX: usize = 256;

/// The state of the check in one transaction.
#[derive(Debug, Default)]
pub(super) struct DropCheck {
    /// `PRAGMA check_drops` has run.
    pub(super) is_requested: bool,
    effects: DropEffects,
    /// The savepoints that were set since the check began, each with the effects until then.
    savepoints: Vec<(String, DropEffects)>,
}

impl DropCheck {
    /// Keeps the effects in step with a statement that sets, releases or returns to a savepoint.
    fn follow_savepoint(&mut self, step: &SavepointOp) {
        // A savepoint that is not in the list is older than the check.
        let find = |name: &str| self.savepoints.iter().rposition(|(it, _)| it == name);
        match step {
            SavepointOp::Set(name) => self.savepoints.push((name.clone(), self.effects.clone())),
            SavepointOp::Release(name) => self.savepoints.truncate(find(name).unwrap_or(0)),
            SavepointOp::RollBackTo(name) => {
                self.savepoints.truncate(find(name).map_or(0, |at| at + 1));
                let saved = self.savepoints.last().map(|(_, effects)| effects.clone());
                self.effects = saved.unwrap_or_default();
            }
        }
    }
}

impl Sql {
    /// Reads the tables that a statement may harm, before it runs. Returns `None` unless the check has begun or begins now.
    pub(super) fn watch_for_drops(
        &mut self,
        sql: &str,
        head: Head<'_>,
        facts: &StatementFacts,
        run: &Run<'_>,
    ) -> Result<Option<BeforeStatement>, RunError> {
        // Without foreign keys, a drop deletes no rows first.
        let may_begin = head.verb == Verb::Drop
            && run.options.access == Access::Write
            && !self.settings.contains_key(FOREIGN_KEYS);
        if run.describe_only || (self.drop_check.is_none() && !may_begin) {
            return Ok(None);
        }
        let (mut step, statement) = (Step::of(sql), run.statement);
        if facts.targets_temporary {
            step = step.on_temporary_table();
        }
        let admission = run.options.admission;
        if matches!(step, Step::Drop(_)) && admission.is_some_and(Admission::has_drop_protection) {
            self.drop_check.get_or_insert_default();
        }
        let Some(check) = &self.drop_check else {
            return Ok(None);
        };
        if matches!(step, Step::Savepoint(SavepointOp::Set(_)))
            && check.savepoints.len() >= SAVEPOINTS_MAX
        {
            let message = format!(
                "more than {SAVEPOINTS_MAX} savepoints would be open after a DROP TABLE that is checked; release some"
            );
            return Err(error_with_code(message, Code(Code::ERROR), statement));
        }
        let watched = check.effects.before(&self.connection, step, &facts.written);
        watched
            .map(Some)
            .map_err(|code| failure(&self.connection, code, None, statement, DOING))
    }

    /// Records the rows that a statement lost, restored or duplicated. Call this after it has succeeded.
    pub(super) fn record_drops(
        &mut self,
        watched: BeforeStatement,
        statement: usize,
    ) -> Result<(), RunError> {
        let Some(check) = &mut self.drop_check else {
            return Ok(());
        };
        if let Step::Savepoint(step) = &watched.step {
            check.follow_savepoint(step);
        }
        let Err(code) = check.effects.after(&self.connection, watched) else {
            return Ok(());
        };
        // The transaction must not continue with effects that the check has missed.
        let error = failure(&self.connection, code, None, statement, DOING);
        self.connection.clear_limits();
        self.roll_back().map_err(RunError::Storage)?;
        Err(error)
    }

    /// Fails if any rows are still lost. Call this after the transaction's last statement.
    pub(super) fn check_drops(&self, statement: usize) -> Result<(), RunError> {
        let Some(check) = &self.drop_check else {
            return Ok(());
        };
        let harm = (check.effects.clone()).find_problems(&self.connection, check.is_requested);
        let harm = harm.map_err(|code| failure(&self.connection, code, None, statement, DOING))?;
        if harm.is_empty() {
            return Ok(());
        }
        let harm = Vec::from_iter(harm).join("; ");
        if check.is_requested {
            let message = failure_texts::check_drops_failed(&harm);
            return Err(RunError::Sql(own_error(&message, statement)));
        }
        let message = format!(
            "drop protection refuses this transaction: {harm}. To keep these rows, send PRAGMA foreign_keys=OFF first: at the start \
             of the same request, and before any BEGIN, with no ON before the drop. If they should go or get other references, make that change before \
             the drop, or run `tidemark db edit DATABASE --drop-protection false`"
        );
        let code = Code(Code::CONSTRAINT_FOREIGNKEY);
        Err(error_with_code(message, code, statement))
    }

    /// Like [`Sql::check_drops`], for an interactive transaction. After a refusal the client can still bring the rows back.
    pub(crate) fn check_drops_at_commit(&self, control: &Control) -> Result<(), RunError> {
        if self.drop_check.is_none() {
            return Ok(());
        }
        self.connection.bound(control.deadline, None);
        let checked = self.check_drops(0);
        self.connection.clear_limits();
        checked
    }
}
