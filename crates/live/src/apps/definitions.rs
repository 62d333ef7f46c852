//! Looks up and caches the SQL of named statements, which each database stores in a view.
//!
//! The cache is keyed by app and statement name, so an entry is only a guess for any one of the app's databases. Each call first
//! checks a precondition: that its database has the same definition. If not, it looks the definition up and retries. A call must
//! never be refused based on the cached definition alone.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use foldhash::quality::RandomState;
use parking_lot::RwLock;
use serde::Deserialize;
use tidemark_apps::{Claims, Definition, GuardFlaw, User, VIEW, is_name};
use tidemark_gateway::http::options::RequestOptions;
use tidemark_protocol::live::{Precondition, Read, ReadOutcome};
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{Bookmark, DatabaseId, Failure, FailureKind, Statement, Why};
use tracing::warn;

use crate::api::LiveGateway;

/// The cache is cleared when the source text of its definitions reaches this size.
const SOURCE_BYTES_MAX: usize = 1 << 20;
/// A call or a watch fails after this many consecutive attempts with an outdated definition.
pub(super) const TRIES_MAX: usize = 4;

/// A definition, ready to run.
pub(super) struct Prepared {
    pub(super) definition: Definition,
    precondition: Arc<Precondition>,
}

/// The SELECT whose rows a read returns, and what must succeed before it.
pub(super) type BoundRead = (Statement, Option<Arc<Precondition>>);

impl Prepared {
    pub(super) fn bind_read(
        &self,
        arguments: &[u8],
        claims: &Claims,
    ) -> Result<BoundRead, Failure> {
        let mut bound = self.definition.bind_read(arguments, claims)?;
        let last = bound.statements.pop().expect("a read has a SELECT");
        if bound.statements.is_empty() {
            return Ok((last, Some(Arc::clone(&self.precondition))));
        }
        let precondition = Precondition {
            statement: Arc::clone(&self.precondition.statement),
            steps: bound.statements,
            words: Vec::from_iter(bound.words.iter().map(|it| it.map(str::to_owned))),
            ..*self.precondition
        };
        Ok((last, Some(Arc::new(precondition))))
    }
}

pub(super) enum Lookup {
    /// The bookmark names a state that has this definition.
    Found(Arc<Prepared>, Bookmark),
    /// No usable definition exists. Holds the error for the client.
    Missing(Failure),
    Forward(Why),
}

#[derive(Default)]
pub(super) struct Definitions(RwLock<DefinitionCache>);

#[derive(Default)]
struct DefinitionCache {
    /// The keys are the app, and then the name.
    all: HashMap<String, HashMap<String, Arc<Prepared>, RandomState>, RandomState>,
    /// The total size of the source text added since the cache was last cleared.
    bytes: usize,
    /// The definitions that were already warned about, so that reloading one does not repeat the warning.
    warned_of: HashSet<String, RandomState>,
}

impl Definitions {
    /// Returns the cached definition, if the user may call it.
    pub(super) fn guess(&self, user: &User, name: &str) -> Option<Arc<Prepared>> {
        self.cached(user, name)
            .filter(|it| it.definition.is_public || !user.is_visitor())
    }

    fn cached(&self, user: &User, name: &str) -> Option<Arc<Prepared>> {
        self.0.read().all.get(&user.app.name)?.get(name).cloned()
    }

    /// Logs a warning, once per definition, if one of its `-- require:` checks can never fail.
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

    fn keep(&self, user: &User, known: &Arc<Prepared>) {
        let mut guesses = self.0.write();
        if guesses.bytes >= SOURCE_BYTES_MAX {
            *guesses = DefinitionCache::default();
        }
        // Rules can make the statements longer than their source.
        let steps = known.definition.steps.iter().map(|it| it.sql.len());
        guesses.bytes += known.definition.source.len().max(steps.sum());
        let of_app = guesses.all.entry(user.app.name.clone()).or_default();
        of_app.insert(known.definition.name.clone(), Arc::clone(known));
    }
}

/// Reads a named statement's definition from the database, with the read consistency of `options`.
///
/// A visitor finds only public definitions, and does not learn which others exist.
pub(super) async fn look_up(
    gateway: &LiveGateway,
    user: &User,
    database: DatabaseId,
    name: &str,
    options: &RequestOptions,
) -> Result<Lookup, Failure> {
    let found = look_up_any(gateway, user, database, name, options).await?;
    let needs_token = match &found {
        Lookup::Found(known, _) => !known.definition.is_public,
        Lookup::Missing(_) => true,
        Lookup::Forward(_) => false,
    };
    let text = "The app has no public read of that name: send the token of a user";
    Ok(match needs_token && user.is_visitor() {
        true => Lookup::Missing(Failure::new(FailureKind::Unauthenticated, text)),
        false => found,
    })
}

async fn look_up_any(
    gateway: &LiveGateway,
    user: &User,
    database: DatabaseId,
    name: &str,
    options: &RequestOptions,
) -> Result<Lookup, Failure> {
    #[derive(Deserialize)]
    struct Sources {
        rows: Vec<(String,)>,
    }

    let missing = || {
        let shown = if is_name(name) { name } else { "of that name" };
        Lookup::Missing(Failure::bad_request(format!(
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
        Ok(ReadOutcome::Forward(why)) => return Ok(Lookup::Forward(why)),
        Ok(ReadOutcome::Past) => return Err(Failure::bad_request("Users read no past states")),
        Ok(ReadOutcome::Failed(failure, _))
            if failure.kind == FailureKind::Sql && failure.message.starts_with("no such table") =>
        {
            return Ok(missing());
        }
        Ok(ReadOutcome::Failed(failure, _)) | Err(failure) => return Err(failure),
    };
    user.account.charge(answer.tally.duration);
    let unusable = |reason: &str| {
        let text = format!("the row '{name}' of {VIEW} cannot be used: {reason}");
        Lookup::Missing(Failure::new(FailureKind::Sql, text))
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
        .cached(user, name)
        .filter(|it| it.definition.source == *source)
    {
        return Ok(Lookup::Found(known, answer.bookmark));
    }
    let definition = match Definition::of_source(name, source) {
        Ok(definition) => definition,
        Err(reason) => return Ok(unusable(&reason)),
    };
    let precondition = Precondition {
        statement: Arc::new(definition.precondition()),
        steps: Vec::new(),
        words: Vec::new(),
        hides_errors: !gateway.apps.shows_errors(),
    };
    let known = Arc::new(Prepared {
        definition,
        precondition: Arc::new(precondition),
    });
    definitions.keep(user, &known);
    definitions.warn_of_guard(user, database, &known.definition);
    Ok(Lookup::Found(known, answer.bookmark))
}

/// Runs a read through the node's watched queries, within the user's SQL time limit.
pub(super) async fn read(
    gateway: &LiveGateway,
    user: &User,
    database: DatabaseId,
    (statement, precondition): BoundRead,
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
        tables: None,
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
    user.account
        .limits
        .sql_time
        .min(of_node.unwrap_or(Duration::MAX))
}

pub(super) fn unstable_error() -> Failure {
    Failure::unavailable("the statement keeps changing; nothing happened, try again")
}
