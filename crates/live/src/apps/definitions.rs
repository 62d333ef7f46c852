//! Finds the definition of a name in a database's view.
//!
//! The last one that was found for an app and a name is kept as a guess for all of the app's databases. A wrong guess costs only
//! a second try, because its precondition fails. But no call may be refused for a guess.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use foldhash::quality::RandomState;
use parking_lot::RwLock;
use serde::Deserialize;
use tidemark_apps::{Definition, GuardFlaw, User, VIEW, is_name};
use tidemark_gateway::http::options::RequestOptions;
use tidemark_protocol::live::{Precondition, Read, ReadOutcome};
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{Bookmark, DatabaseId, Failure, FailureKind, Statement, Why};
use tracing::warn;

use crate::api::LiveGateway;

/// The guesses are dropped when their sources have this size.
const SOURCE_BYTES_MAX: usize = 1 << 20;
/// A call or a watch gives up when so many definitions in a row were outdated.
pub(super) const TRIES_MAX: usize = 4;

/// A definition, ready to run.
pub(super) struct Known {
    pub(super) definition: Definition,
    pub(super) precondition: Arc<Precondition>,
}

pub(super) enum LookedUp {
    /// The bookmark names a state that has this definition.
    Found(Arc<Known>, Bookmark),
    /// This is the caller's answer.
    Missing(Failure),
    Forward(Why),
}

#[derive(Default)]
pub(super) struct Definitions(RwLock<Guesses>);

#[derive(Default)]
struct Guesses {
    /// The keys are the app, and then the name.
    all: HashMap<String, HashMap<String, Arc<Known>, RandomState>, RandomState>,
    /// The size of all sources that were added since it was last emptied.
    bytes: usize,
    /// The sources of which the log has warned. Databases with different definitions replace each other's guess all the time.
    warned_of: HashSet<String, RandomState>,
}

impl Definitions {
    pub(super) fn guess(&self, user: &User, name: &str) -> Option<Arc<Known>> {
        self.0.read().all.get(&user.app.name)?.get(name).cloned()
    }

    /// Logs a `require` that cannot fail. Its definition is released, so it runs all the same.
    fn warn_of_guard(&self, user: &User, database: DatabaseId, definition: &Definition) {
        let flaw = GuardFlaw::AlwaysReturnsRow;
        let step = definition
            .steps
            .iter()
            .find(|it| it.guard_flaw(&[]) == Some(flaw));
        if let Some(word) = step.and_then(|it| it.require.as_ref())
            && self.0.write().warned_of.insert(definition.source.clone())
        {
            let (app, statement) = (&user.app.name, &definition.name);
            warn!(%app, %database, %statement, "`-- require: {word}` {flaw}");
        }
    }

    fn keep(&self, user: &User, known: &Arc<Known>) {
        let mut guesses = self.0.write();
        if guesses.bytes >= SOURCE_BYTES_MAX {
            *guesses = Guesses::default();
        }
        guesses.bytes += known.definition.source.len();
        let of_app = guesses.all.entry(user.app.name.clone()).or_default();
        of_app.insert(known.definition.name.clone(), Arc::clone(known));
    }
}

/// Reads the definition in a state that meets the contract of `options`.
pub(super) async fn look_up(
    gateway: &LiveGateway,
    user: &User,
    database: DatabaseId,
    name: &str,
    options: &RequestOptions,
) -> Result<LookedUp, Failure> {
    #[derive(Deserialize)]
    struct Sources {
        rows: Vec<(String,)>,
    }

    let missing = || {
        let shown = if is_name(name) { name } else { "of that name" };
        LookedUp::Missing(Failure::bad_request(format!(
            "The app has no statement {shown}"
        )))
    };
    if !is_name(name) {
        return Ok(missing());
    }
    let answer = match read(
        gateway,
        user,
        database,
        (Definition::lookup(name), None),
        options,
    )
    .await
    {
        Ok(ReadOutcome::Answer(answer)) => answer,
        Ok(ReadOutcome::Forward(why)) => return Ok(LookedUp::Forward(why)),
        Ok(ReadOutcome::Past) => return Err(Failure::bad_request("Users read no past states")),
        Err(failure)
            if failure.kind == FailureKind::Sql && failure.message.starts_with("no such table") =>
        {
            return Ok(missing());
        }
        Err(failure) => return Err(failure),
    };
    let unusable = |reason: &str| {
        let text = format!("the row '{name}' of {VIEW} cannot be used: {reason}");
        LookedUp::Missing(Failure::new(FailureKind::Sql, text))
    };
    let sources = serde_json::from_slice(&answer.body.json).map(|it: Sources| it.rows);
    let source = match sources.as_deref() {
        Ok([]) => return Ok(missing()),
        Ok([(source,)]) => source,
        Ok(_) | Err(_) => {
            return Ok(unusable(
                "it must be the only one of its name, and have a text",
            ));
        }
    };
    let definitions = &gateway.apps.definitions;
    if let Some(known) = definitions
        .guess(user, name)
        .filter(|it| it.definition.source == *source)
    {
        return Ok(LookedUp::Found(known, answer.bookmark));
    }
    let definition = match Definition::of_source(name, source) {
        Ok(definition) => definition,
        Err(reason) => return Ok(unusable(&reason)),
    };
    let precondition = Precondition {
        statement: definition.precondition(),
        hides_errors: !gateway.apps.shows_errors(),
    };
    let known = Arc::new(Known {
        definition,
        precondition: Arc::new(precondition),
    });
    definitions.keep(user, &known);
    definitions.warn_of_guard(user, database, &known.definition);
    Ok(LookedUp::Found(known, answer.bookmark))
}

/// Reads through the node's watched queries, within the user's time.
pub(super) async fn read(
    gateway: &LiveGateway,
    user: &User,
    database: DatabaseId,
    (statement, precondition): (Statement, Option<Arc<Precondition>>),
    options: &RequestOptions,
) -> Result<ReadOutcome, Failure> {
    let queries = gateway
        .queries
        .as_ref()
        .ok_or_else(|| Failure::unavailable("this node has no watched queries"))?;
    let read = Read {
        database,
        statement,
        precondition,
        form: ValueForm::Exact,
        read: options.read,
        freshness: options.freshness,
        on_miss: options.on_miss,
        unless: None,
        deadline: options.remaining()?,
        run_max: Some(sql_time(gateway, user)),
    };
    queries.read(read).await
}

/// Returns the time that SQLite may work on one call of a user.
pub(super) fn sql_time(gateway: &LiveGateway, user: &User) -> Duration {
    let of_node = gateway.admission.limits().sql_time_max;
    user.app
        .limits()
        .sql_time
        .min(of_node.unwrap_or(Duration::MAX))
}

pub(super) fn keeps_changing() -> Failure {
    Failure::unavailable("the statement keeps changing; nothing happened, try again")
}
