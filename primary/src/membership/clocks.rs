//! Keeps this voter's [`SteadyClock`](tidemark_host::SteadyClock) in sync with the other voters' clocks.
//!
//! Members probe each other regularly. Each response has the member's clock readings, and any clock jumps (*steps*) not yet saved in
//! the catalogue. The leader saves those, including the jumps of earlier leaders.
//!
//! After a restart of the whole cell, a voter may have to lead before enough clocks agree. If it then dies, no other voter knows which
//! time it used. So it commits an [open step](ClockStep::open) before it serves, and the first leader with a reliable time closes that.

use std::sync::Arc;
use std::time::Duration;

use tidemark_catalogue::settings;
use tidemark_host::{ClockSample, ClockState};
use tidemark_protocol::Term;
use tidemark_protocol::cell::CellIntroduction;
use tidemark_protocol::clock::{ClockStep, TOLERANCE_MS};
use tidemark_protocol::env::Clock as _;
use tokio::time::sleep;

use super::Membership;
use crate::clock_file;

/// How often to check whether the clock's state must be stored, or its jumps saved in the catalogue.
const CHECK_EVERY: Duration = Duration::from_secs(1);

impl Membership {
    /// Compares clocks with the members that were asked at `asked_ms`. Each answer comes with the time at which it arrived. Both
    /// times are of the monotonic clock.
    pub(super) fn compare_clocks(&self, asked_ms: u64, answers: &[(CellIntroduction, u64)]) {
        let members = self.consensus.members().members;
        let votes = |node| members.iter().any(|it| it.voter && it.node == node);
        let is_voter = votes(self.config.node);
        let voters = members.iter().filter(|it| it.voter).count();
        let mut samples = Vec::new();
        for (answer, answered_ms) in answers.iter().filter(|(it, _)| !is_voter || votes(it.node)) {
            let Some(reading) = answer.clock.clone() else {
                // A voter older than 0.4.0 sends no clock reading, and is treated as if it had not answered.
                continue;
            };
            self.clock.add_steps(&reading.steps);
            samples.push(ClockSample {
                reading,
                asked_ms,
                answered_ms: *answered_ms,
            });
        }
        let leads = self.tracker.term().is_some();
        let wrong_start_ms = self
            .clock
            .compare(&samples, is_voter.then_some(voters), leads);
        if let Some((archive, start_ms)) = self.databases.archive.get().zip(wrong_start_ms) {
            archive.correct_coverage(start_ms);
        }
    }

    /// Fetches the cell's time from a member, before this node joins and records the start time of its history.
    pub(super) async fn sync_clock_with(&self, url: &str) {
        let asked_ms = self.clock.monotonic_ms();
        if let Ok(answer) = self.peers.introduction(url).await {
            self.compare_clocks(asked_ms, &[(answer, self.clock.monotonic_ms())]);
        }
    }

    /// Tries to verify this node's clock against the other voters' before it leads. It leads even if that fails.
    pub(crate) async fn prepare_clock_to_lead(&self) {
        if !self.clock.is_confirmed() {
            self.probe_members().await;
        }
        self.clock.note_leading();
        // Persist an unverified clock before using it, so that its use is known after a crash. A normal failover skips this.
        if !self.clock.is_confirmed() || !self.consensus.has_other_voters() {
            self.store_clock().await;
        }
    }

    /// Periodically stores the clock's state, and records its jumps in the catalogue. Never returns.
    pub(super) async fn persist_clock_loop(self: Arc<Self>) {
        loop {
            self.store_clock().await;
            if let Some(term) = self.tracker.term() {
                self.record_clock_steps(term, async { true }).await;
            }
            sleep(CHECK_EVERY).await;
        }
    }

    /// Stores the time at which this voter stops.
    pub(crate) async fn store_last_time(&self) {
        *self.stored_clock.lock().await = ClockState::default();
        self.store_clock().await;
    }

    /// Stores the clock's state, if the stored one is out of date.
    async fn store_clock(&self) {
        let mut stored = self.stored_clock.lock().await;
        let Some(state) = self.clock.state_to_store(&stored) else {
            return;
        };
        *stored = state.clone();
        let directory = self.config.directory.clone();
        let store = move || clock_file::store(&directory, &state);
        if let Ok(Err(error)) = self.databases.context.on_sql_thread(store).await {
            tracing::warn!(%error, "cannot store the time for the next start");
        }
    }

    /// Saves new clock steps in the catalogue, and opens or closes a step for a time that is not confirmed. Awaits `may_write`
    /// only if there is something to save.
    pub(crate) async fn record_clock_steps(
        &self,
        term: Term,
        may_write: impl Future<Output = bool>,
    ) {
        let mut own_open = self.open_clock_step.lock().await;
        let Some(recorded) = self.catalogue.get().map(|it| it.clock_steps().to_vec()) else {
            return;
        };
        // Read the clock's status before its steps. If the time has just been confirmed, the steps then include its correction.
        let awaits_confirmation = !self.clock.is_confirmed();
        let (is_in_doubt, now_ms) = (self.clock.is_in_doubt(), self.clock.unix_ms());
        let mut steps = self.clock.unrecorded_steps(&recorded);
        let mut statements = Vec::new();
        if awaits_confirmation {
            if own_open
                .is_none_or(|it| !recorded.contains(&it) || now_ms + TOLERANCE_MS < it.since_ms)
            {
                let since_ms = own_open.map_or(now_ms, |it| it.since_ms.min(now_ms));
                steps.push(*own_open.insert(ClockStep::open(since_ms)));
            }
        } else if !is_in_doubt {
            for open in recorded.iter().filter(|it| it.is_open()) {
                statements.push(settings::remove_clock_step(open));
                // This voter's clock reports its own correction exactly, if it needed one.
                steps.extend(
                    (Some(*open) != *own_open).then(|| ClockStep::behind(open.since_ms, now_ms)),
                );
            }
        }
        if (steps.is_empty() && statements.is_empty()) || !may_write.await {
            return;
        }
        // Keep clock jumps beyond the retention, because histories and backups keep states somewhat longer than required.
        let kept = self.config.history.saturating_add(crate::config::HISTORY);
        let kept_ms = u64::try_from(kept.as_millis()).unwrap_or(u64::MAX);
        let horizon_ms = self.clock.expiry_ms().saturating_sub(kept_ms);
        statements.extend(settings::record_clock_steps(&steps, horizon_ms));
        if let Err(error) = self.write_catalogue(statements, term).await {
            tracing::debug!(%error, "a step of the time is not on record yet");
        }
    }
}
