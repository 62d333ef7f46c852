//! A client, which owns some databases and takes one step after another on them.

mod catalogue;
mod files;
mod nodes;
mod past;
mod reads;
mod rebuilds;
mod requests;
mod reverts;
mod streams;
mod transactions;
mod writes;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;
use tokio::time::sleep;

use self::catalogue::Catalogue;
use self::requests::Done;
use crate::Violation;
use crate::action::Action;
use crate::database::Database;
use crate::entrance::Entrance;
use crate::faults::Trigger;
use crate::plan::Plan;
use crate::random::Random;
use crate::run::Run;
use crate::sql::{Generator, Topic};

/// Every client does these, besides the actions of its plan.
const ALWAYS: [Action; 2] = [Action::Write, Action::Read];
/// A client chooses another focus after this many steps, on average.
const FOCUS_STEPS: usize = 70;

pub(crate) struct Client<'a> {
    run: &'a Run<'a>,
    number: usize,
    plan: Plan,
    /// The part of the plan that the client follows now.
    focus: RefCell<Plan>,
    random: Random,
    sql: Generator,
    /// The seed of the schema with which this client's databases begin.
    schema_seed: u64,
    /// Whether this client hardly pauses, and often writes in bursts.
    is_busy: bool,
    /// The node at which this client sends half of its requests.
    home: usize,
    /// Whether this client has ever suspended a database.
    has_suspended: Cell<bool>,
    /// The token for SQL.
    tenant: String,
    /// During [`Action::RebuildApart`], the token that has turned foreign keys off.
    rebuilder: RefCell<Option<String>>,
    catalogue: Catalogue,
    /// The database of the present or the last step.
    current: RefCell<Option<Rc<Database>>>,
    /// The next action, if a fault waits for one.
    wish: RefCell<Option<(Action, Trigger)>>,
    /// The fault that waits for the present action, and the number of requests that it lets pass.
    trigger: RefCell<Option<Trigger>>,
    requests_before_fault: Cell<usize>,
    /// Recent requests that have taken effect.
    done: RefCell<Vec<Done>>,
    /// The tokens that this client has revoked, with their identifiers.
    revoked: RefCell<Vec<(String, String)>>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(
        run: &'a Run<'a>,
        number: usize,
        plan: &Plan,
        shared_schema: u64,
        seed: u64,
    ) -> Self {
        let random = Random::new(seed);
        let mut plan = plan.clone();
        // The databases of two clients keep a common schema, so that they share connections.
        if number < 2 && shared_schema.is_multiple_of(2) {
            plan.topics = vec![Topic::Rows];
        }
        Self {
            run,
            number,
            sql: Generator::new(random.seed(), &plan.topics),
            focus: RefCell::new(plan.clone()),
            plan,
            schema_seed: if number < 4 {
                shared_schema
            } else {
                random.seed()
            },
            is_busy: number == 1 + Random::new(shared_schema).below(4),
            home: random.below(run.cluster.nodes().len()),
            has_suspended: Cell::default(),
            tenant: crate::credentials::tenant(&format!("client-{number}")),
            rebuilder: RefCell::default(),
            random,
            catalogue: Catalogue::default(),
            current: RefCell::default(),
            wish: RefCell::default(),
            trigger: RefCell::default(),
            requests_before_fault: Cell::default(),
            done: RefCell::default(),
            revoked: RefCell::default(),
        }
    }

    pub(crate) fn actions(&self) -> &[Action] {
        &self.plan.actions
    }

    /// Whether the cluster has served this client yet.
    pub(crate) fn has_begun(&self) -> bool {
        self.current.borrow().is_some()
    }

    /// Makes `action` the next step, on the same database as the last one.
    pub(crate) fn ask_for(&self, action: Action, trigger: Trigger) {
        self.wish.replace(Some((action, trigger)));
    }

    /// Works until the faults are over, and then checks all that the client has left.
    pub(crate) async fn work(&self) -> Result<(), Violation> {
        for node in 0..self.run.cluster.nodes().len() {
            self.settle(Some(node), async |url| self.run.api.ready(url).await)
                .await?
                .result?;
        }
        self.refocus();
        self.take_steps().await?;
        self.note("the last checks begin");
        for database in self.catalogue.living() {
            self.current.replace(Some(Rc::clone(&database)));
            self.describe(&database).await?;
            self.inspect_everywhere(&database).await?;
        }
        self.list().await?;
        self.check_revocations().await
    }

    async fn take_steps(&self) -> Result<(), Violation> {
        while !self.run.is_over.get() {
            let (action, trigger) = self.wish.take().unzip();
            let database = self.choose_database(action.is_some()).await?;
            let action = self.held_back(action.unwrap_or_else(|| self.choose_action()));
            self.trigger.replace(trigger);
            self.requests_before_fault.set(0);
            // Listening takes long, so it is in flight beside the steps.
            let in_flight = (![Action::Follow, Action::Watch].contains(&action))
                .then(|| self.run.journal.begin(action));
            self.perform(action, &database).await?;
            drop((in_flight, self.trigger.take()));
            sleep(self.random.millis(0..if self.is_busy { 40 } else { 150 })).await;
        }
        Ok(())
    }

    fn choose_action(&self) -> Action {
        if self.random.one_in(FOCUS_STEPS) {
            self.refocus();
        }
        match self.random.below(7) {
            0 if self.is_busy => Action::Burst,
            0..4 => self.random.pick(&ALWAYS),
            _ => self.random.pick(&self.focus.borrow().actions),
        }
    }

    /// Replaces an action that must wait until an upgrade has ended. Release 0.4.0 may answer a PRAGMA from an old schema.
    fn held_back(&self, action: Action) -> Action {
        let waits = [
            Action::Migrate,
            Action::RebuildApart,
            Action::Release,
            Action::Restore,
            Action::RestoreIf,
            Action::Inspect,
        ]
        .contains(&action);
        match self.run.cluster.has_old_nodes() {
            true => {
                self.sql.set_topics(&[Topic::Rows]);
                if waits { Action::Write } else { action }
            }
            false => action,
        }
    }

    fn choose_entrance(&self) -> Entrance {
        self.random.pick(&self.focus.borrow().entrances)
    }

    fn refocus(&self) {
        let focus = self.plan.focused(&self.random);
        self.sql.set_topics(&focus.topics);
        self.focus.replace(focus);
    }

    /// Usually stays with the last database. Creates one if the client has none.
    async fn choose_database(&self, stays: bool) -> Result<Rc<Database>, Violation> {
        while self.catalogue.living().is_empty() {
            self.create().await?;
        }
        let last = self
            .current
            .take()
            .filter(|it| !it.is_gone.get() && (stays || !self.random.one_in(20)));
        let database = last.unwrap_or_else(|| self.random.pick(&self.catalogue.living()));
        self.current.replace(Some(Rc::clone(&database)));
        Ok(database)
    }

    fn perform<'s>(
        &'s self,
        action: Action,
        database: &'s Rc<Database>,
    ) -> LocalBoxFuture<'s, Result<(), Violation>> {
        match action {
            Action::Write => Box::pin(self.write(database)),
            Action::Migrate => Box::pin(self.migrate(database)),
            Action::Burst => Box::pin(self.burst(database)),
            Action::Read | Action::Follow | Action::Watch => Box::pin(self.read(database)),
            Action::CachedRead => Box::pin(self.read_by_get(database)),
            Action::Inspect => Box::pin(self.inspect(database, None)),
            Action::Commit | Action::WriteLate | Action::RollBack | Action::Abandon => {
                Box::pin(self.transact(database, action))
            }
            Action::RebuildApart => Box::pin(self.rebuild_apart(database)),
            Action::Snapshot => Box::pin(self.hold_snapshot(database)),
            Action::Retry => Box::pin(self.retry_late()),
            Action::Import => Box::pin(self.import(database)),
            Action::Export => Box::pin(self.export(database, false)),
            Action::ExportPast => Box::pin(self.export(database, true)),
            Action::Pull => Box::pin(self.pull(database)),
            Action::Release => Box::pin(self.release(database)),
            Action::Call => Box::pin(self.call(database)),
            Action::ReadPast => Box::pin(self.read_past(database)),
            Action::BookmarkAt => Box::pin(self.bookmark_at(database)),
            Action::History => Box::pin(self.history(database)),
            Action::Preview => Box::pin(self.preview(database)),
            Action::Compare => Box::pin(self.compare_states(database)),
            Action::Restore => Box::pin(self.restore(database)),
            Action::RestoreIf => Box::pin(self.restore_if(database)),
            Action::Create => Box::pin(self.create()),
            Action::Copy => Box::pin(self.copy(database)),
            Action::FirstUse => Box::pin(self.create_by_first_use(database)),
            Action::Branch => Box::pin(self.branch(database)),
            Action::Edit => Box::pin(self.edit(database)),
            Action::Describe => Box::pin(self.describe(database)),
            Action::List => Box::pin(self.list()),
            Action::Delete => Box::pin(self.delete(database)),
            Action::Undelete => Box::pin(self.undelete(database)),
            Action::Erase => Box::pin(self.erase(database)),
            Action::Move => Box::pin(self.begin_move(database)),
            Action::CancelMove => Box::pin(self.cancel_move(database)),
            Action::Verify => Box::pin(self.verify(database, None)),
            Action::CheckIntegrity => Box::pin(self.check_integrity(database, None)),
            Action::Replicas => Box::pin(self.replicas(database)),
            Action::ForgetReplica => Box::pin(self.forget_replica()),
            Action::SuggestIndexes => Box::pin(self.suggest_indexes(database)),
            Action::Revert => Box::pin(self.revert(database)),
            Action::Revoke => Box::pin(self.revoke(database)),
        }
    }

    /// Returns the name of the database of the present or the last step.
    pub(crate) fn current_name(&self) -> String {
        self.current
            .borrow()
            .as_ref()
            .map(|it| it.name.clone())
            .unwrap_or_default()
    }

    fn note(&self, text: &str) {
        self.run.journal.note(Some(self.current_name()), text);
    }
}
