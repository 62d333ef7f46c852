//! Sessions over raw HTTP, through the REST API or a Worker's binding. They follow the rules of Cloudflare's own client.
//!
//! - Each request goes to a random node with the session's token: a constraint at first, then the greatest bookmark of the
//!   answers so far.
//! - A session has several requests in flight, so answers arrive out of order.
//! - A session never retries, so a write's outcome may stay unknown.
//!
//! *Careless* clients do the same without a token. The checker must find violations in their history. Otherwise the replicas
//! did not lag enough for the test to show anything.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::api::Api;
use crate::history::{History, Recorder, Summary, Violation, broken_guarantees};
use crate::lagging_cluster::LaggingCluster;
use crate::seed::Seed;
use crate::wait;
use crate::workload::{DATABASE, Table, agreed_rows, assert_sound};

mod endpoint;
mod requester;
mod token;

use endpoint::Endpoint;
use requester::Requester;
use token::Token;

/// Requests of one session that are in flight at once.
const REQUESTERS: u32 = 2;
/// The first session number of the control clients, which send no session token.
const CARELESS_FROM: u32 = 1000;

/// Running sessions. Dropping this stops them.
#[derive(Debug)]
pub struct Sessions {
    recorder: Arc<Recorder>,
    stop: Arc<AtomicBool>,
    requesters: JoinSet<()>,
}

/// The statistics of a run without violations.
#[derive(Debug)]
pub struct Findings {
    /// Counts of all that was done.
    pub summary: Summary,
    /// How often the clients without a token missed each session guarantee.
    pub careless: BTreeMap<&'static str, usize>,
}

impl Sessions {
    /// Creates the table. Starts `each` sessions and one client without a token for each of: the REST API, the binding, and both in turn.
    pub async fn start(cluster: &LaggingCluster, seed: Seed, each: u32, rest: Duration) -> Self {
        let api = cluster.primary.api();
        api.create(DATABASE).await;
        api.query(DATABASE, &Table::of(0).create).ok().await;

        let recorder = Arc::new(Recorder::default());
        let stop = Arc::new(AtomicBool::new(false));
        let nodes: Arc<[Api]> = cluster.nodes().map(|node| node.api()).collect();
        let endpoints: [&'static [Endpoint]; 3] = [
            &[Endpoint::Rest],
            &[Endpoint::Binding],
            &[Endpoint::Rest, Endpoint::Binding],
        ];
        let mut requesters = JoinSet::new();
        let sessions = (0..each * 3).map(|number| (number, Token::new(number % 2 == 0)));
        let careless = (0..3).map(|number| (CARELESS_FROM + number, Token::careless()));
        for (number, token) in sessions.chain(careless) {
            let token = Arc::new(token);
            for requester in 0..REQUESTERS {
                let requester = number * REQUESTERS + requester;
                let requester = Requester {
                    session: number,
                    number: requester,
                    endpoints: endpoints[number as usize % endpoints.len()],
                    token: Arc::clone(&token),
                    nodes: Arc::clone(&nodes),
                    recorder: Arc::clone(&recorder),
                    stop: Arc::clone(&stop),
                    rest,
                    random: seed.stream(1 + u64::from(requester)),
                };
                requesters.spawn(requester.run());
            }
        }
        Self {
            recorder,
            stop,
            requesters,
        }
    }

    /// Waits until `more` reads are answered. Panics if a client has ended meanwhile.
    pub async fn reads(&mut self, more: usize) {
        let Self {
            recorder,
            requesters,
            ..
        } = self;
        let goal = recorder.answered() + more;
        wait::soon("reads are answered", async || {
            if let Some(ended) = requesters.try_join_next() {
                panic!("a client ended early: {ended:?}");
            }
            (recorder.answered() >= goal).then_some(())
        })
        .await;
    }

    /// Stops the clients, waits until all nodes agree and have verified their content, and panics if a guarantee was violated.
    pub async fn check(mut self, cluster: &LaggingCluster) -> Findings {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.requesters.join_next().await {
            ended.expect("a client only takes notes");
        }
        let mut history = self.recorder.take();
        let summary = Summary::of(&history);
        eprintln!("{summary}");
        cluster.verified().await;
        let nodes: Vec<_> = cluster.nodes().collect();
        let rows = agreed_rows(&nodes, 0).await;

        let careless = split_careless(&mut history);
        let mut counts = BTreeMap::new();
        for violation in broken_guarantees(&careless, &rows) {
            if let Violation::Session { guarantee, .. } = violation {
                *counts.entry(guarantee.name()).or_default() += 1;
            }
        }
        eprintln!("what clients without a token did not get: {counts:?}");
        assert_sound(&history, &rows);
        Findings {
            summary,
            careless: counts,
        }
    }
}

/// Clears the session numbers of the clients without a token. Returns a copy of their requests that keeps the numbers.
fn split_careless(history: &mut History) -> History {
    let careless = |session: Option<u32>| session.is_some_and(|number| number >= CARELESS_FROM);
    let mut theirs = History::default();
    for write in &mut history.writes {
        if careless(write.session) {
            theirs.writes.push(write.clone());
            write.session = None;
        }
    }
    for read in &mut history.reads {
        if careless(read.session) {
            theirs.reads.push(read.clone());
            read.session = None;
        }
    }
    theirs
}
