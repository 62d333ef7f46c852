//! One run of the workload, and what its clients and its faults share.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{try_join, try_join_all, try_join3};

use crate::api::Api;
use crate::backups::Backups;
use crate::client::Client;
use crate::database::Database;
use crate::faults::{Faults, HANDOVER};
use crate::journal::Journal;
use crate::judge::Judge;
use crate::plan::{Plan, named, operations};
use crate::random::Random;
use crate::{Cluster, Report, Violation};

pub(crate) const CLIENTS: usize = 6;

pub(crate) struct Run<'a> {
    pub(crate) cluster: &'a dyn Cluster,
    pub(crate) api: Api,
    pub(crate) judge: Judge,
    pub(crate) journal: Journal,
    /// Every database that the clients have made.
    pub(crate) databases: RefCell<Vec<Rc<Database>>>,
    /// The node at which the last fault was aimed. Clients prefer it.
    pub(crate) victim: Cell<Option<usize>>,
    /// Whether all faults have ended for good.
    pub(crate) is_over: Cell<bool>,
}

/// Runs the workload of `seed` on a new cluster, with faults for the time `work`. An error has the first violation, and the steps
/// that led to it.
///
/// `only` may name actions, topics, entrances and faults, as the report does. The run then leaves the others of that kind out.
pub async fn run(
    cluster: &dyn Cluster,
    seed: u64,
    work: Duration,
    only: &[String],
) -> (Report, Result<(), String>) {
    let random = Random::new(seed);
    let mut known = cluster.faults();
    known.extend([HANDOVER; 2].map(str::to_owned));
    if let Some(unknown) = only
        .iter()
        .find(|it| !known.contains(it) && !operations().contains(*it))
    {
        return (
            Report::default(),
            Err(format!(
                "{unknown} is no operation, and no fault of this cluster; choose among {:?}",
                &operations() | &known.iter().cloned().collect()
            )),
        );
    }
    let known = named(known, only, String::clone);
    let run = Run {
        cluster,
        api: Api::new(cluster.connector(), str::to_owned),
        judge: Judge::new(),
        journal: Journal::new(&known),
        databases: RefCell::default(),
        victim: Cell::default(),
        is_over: Cell::default(),
    };
    let (plan, shared_schema) = (Plan::limited_to(only), random.seed());
    let plan = if only.is_empty() {
        plan.narrowed(&random)
    } else {
        plan
    };
    let client = |number| Client::new(&run, number, &plan, shared_schema, random.seed());
    let clients = Vec::from_iter((0..CLIENTS).map(client));
    let backups = Backups::new(&run, random.seed());
    let faults = Faults::new(&run, &clients, &known, random.seed());

    let explain = |database: &str, violation: Violation| {
        format!(
            "{violation}\nThe last steps of seed {seed} on {database}:\n{}",
            run.journal.last_steps(database)
        )
    };
    let working = clients.iter().map(async |client| {
        let stepping = async {
            client
                .work()
                .await
                .map_err(|wrong| explain(&client.current_name(), wrong))
        };
        let listening = async {
            client
                .listen()
                .await
                .map_err(|(database, wrong)| explain(&database, wrong))
        };
        try_join(stepping, listening).await
    });
    let restoring = async {
        backups
            .keep_restoring()
            .await
            .map_err(|wrong| explain("no database", wrong))
    };
    let verdict = try_join3(
        try_join_all(working),
        faults.inject(work).map(Ok),
        restoring,
    )
    .await;
    let verdict = verdict.and_then(|_| {
        backups
            .check()
            .map_err(|(database, wrong)| explain(&database, wrong))
    });
    (run.journal.report(), verdict)
}
