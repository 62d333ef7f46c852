//! The clients that move, create and delete databases in a cluster of several cells.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidemark_model::api::{Api, ApiError, ApiRequest};
use tidemark_protocol::FailureKind;
use tokio::time::{Instant, sleep};

use super::{DATABASE, POLL_INTERVAL, PROGRESS_MAX, Workload};

/// Only a few database names, so that cells often compete for one.
const NAMES: [&str; 3] = ["a", "b", "c"];
/// Makes a database large enough to evict another from a replica with a small disk budget.
const FILL: &str = "CREATE TABLE IF NOT EXISTS t AS SELECT zeroblob(100000) AS bytes";

impl Workload {
    /// Moves a database again and again, and cancels some of the moves.
    pub(super) async fn keep_moving(
        self: Arc<Self>,
        database: &str,
        api: Api,
        mut random: fastrand::Rng,
    ) {
        // Another move may be running, or a move may be too far to cancel.
        let usual = [FailureKind::BadRequest];
        // Replicas need time to take leases between two moves.
        let pause_ms_max = if self.reads { 12_000 } else { 2_500 };
        while !self.stop.load(Ordering::Relaxed) {
            let start = ApiRequest::move_to(database, random.u64(..self.layout.cells));
            self.ask_anywhere(&api, &mut random, start, &usual).await;
            if random.u32(..3) == 0 {
                sleep(Duration::from_millis(random.u64(..200))).await;
                let cancel = ApiRequest::delete(&format!("{database}/move"));
                self.ask_anywhere(&api, &mut random, cancel, &usual).await;
            }
            sleep(Duration::from_millis(random.u64(..pause_ms_max))).await;
        }
    }

    /// Creates, uses, moves and deletes other databases.
    pub(super) async fn keep_creating(self: Arc<Self>, api: Api, mut random: fastrand::Rng) {
        use FailureKind::{BadRequest, DatabaseExists, NoDatabase};
        while !self.stop.load(Ordering::Relaxed) {
            let name = NAMES[random.usize(..NAMES.len())];
            let cell = random.u64(..self.layout.cells);
            let request = match random.u32(..8) {
                0 | 1 => ApiRequest::create(name).in_cell(cell),
                2 => ApiRequest::delete(name),
                3 => ApiRequest::move_to(name, cell),
                4 => ApiRequest::query(name, FILL),
                _ => ApiRequest::query(name, "SELECT 1").bookmark("first-unconstrained"),
            };
            let usual = [BadRequest, DatabaseExists, NoDatabase];
            self.ask_anywhere(&api, &mut random, request, &usual).await;
            sleep(Duration::from_millis(random.u64(..1_500))).await;
        }
    }

    /// A healed cluster must move the database to every cell in turn. So no run passes without a move.
    pub(super) async fn visit_all_cells(&self, api: &Api) -> Result<(), String> {
        for cell in 0..self.layout.cells {
            self.move_to(api, cell).await?;
        }
        Ok(())
    }

    /// Moves the database to `cell`, and waits until it is there.
    pub(super) async fn move_to(&self, api: &Api, cell: u64) -> Result<(), String> {
        let host = &self.layout.hosts()[0];
        let late = Instant::now() + PROGRESS_MAX;
        loop {
            let answer = api.ask(host, ApiRequest::move_to(DATABASE, cell)).await;
            match answer.map(|answer| answer.json["result"].clone()) {
                Ok(status) if status["cell"] == cell => return Ok(()),
                last if Instant::now() > late => {
                    return Err(format!("no move to cell {cell} ends: {last:?}"));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    pub(super) async fn ask_anywhere(
        &self,
        api: &Api,
        random: &mut fastrand::Rng,
        request: ApiRequest,
        usual: &[FailureKind],
    ) {
        let host = random.choice(self.layout.hosts()).expect("there are nodes");
        let what = format!("{host}, {request}");
        match api.ask(&host, request).await {
            Ok(_) => self.monitor.note(&what),
            Err(ApiError::Nobody | ApiError::Silence) => {}
            Err(ApiError::Failed(kind, _)) if kind.retryable() || usual.contains(&kind) => {}
            Err(refusal) => self.monitor.violate(&format!("{what}: {refusal:?}")),
        }
    }
}
