//! A client that reads and restores its database by time, while wall clocks jump.
//!
//! The client knows the true time, and so which rows each time must give. A cell may refuse a time only for a gap in its history, or
//! if some voter has distrusted its clock. Once most clocks of a cell were wrong together, only `now` can still be checked.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tidemark_protocol::FailureKind;
use tokio::time::sleep;

use super::{ApiError, ApiRequest, Kind, Retrier, Stop, TABLE, VALUES, refused};

/// The minimum distance between a write and a requested time. Voters can compare clocks only to within a round trip.
const MARGIN: Duration = Duration::from_millis(1100);

impl Retrier<'_> {
    pub(super) async fn travel_in_time(&mut self) -> Result<(), Stop> {
        let (name, table) = (self.name.clone(), self.table);
        self.perform(Kind::Create, ApiRequest::create(&name), None)
            .await?;
        self.perform(Kind::Write, ApiRequest::query(&name, TABLE), None)
            .await?;
        let (mut values, mut past) = (Vec::new(), Vec::new());
        while !table.stop.load(Ordering::Relaxed) {
            sleep(MARGIN).await;
            past.push((table.monitor.time().unix_ms(), values.clone()));
            sleep(MARGIN).await;
            let value = self.random.u32(..).into();
            let insert = ApiRequest::query(&name, "INSERT INTO t VALUES (?)").value(value);
            self.perform(Kind::Write, insert, None).await?;
            values.push(value);

            let (time_ms, then) = &past[self.random.usize(..past.len())];
            if self.read_at(&time_ms.to_string(), then).await? && self.random.u32(..3) == 0 {
                self.restore_to(*time_ms).await?;
                values.clone_from(then);
            }
            self.read_at("now", &values).await?;
        }
        Ok(())
    }

    /// Reads at `moment`, and compares with `expected`. Returns whether the comparison was possible.
    async fn read_at(&mut self, moment: &str, expected: &[u64]) -> Result<bool, Stop> {
        let (host, monitor) = (self.any_host(), &self.table.monitor);
        let read = ApiRequest::query(&self.name, VALUES).at(moment);
        let answer = self.api.ask(&host, read.clone()).await;
        let is_time = moment != "now";
        if is_time && monitor.time().was_majority_wrong.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let may_doubt = is_time && monitor.time().was_doubted.load(Ordering::Relaxed);
        let is_explained = |text: &str| {
            text.contains("is not in its history")
                || (may_doubt && text.contains("clock was wrong"))
        };
        let rows = match answer {
            Ok(answer) => answer.rows().map_err(Stop::Violation)?,
            Err(ApiError::Failed(FailureKind::BadRequest, text)) if is_explained(&text) => {
                return Ok(false);
            }
            Err(ApiError::Failed(kind, text)) if !kind.retryable() => {
                return Err(refused(&read, kind, &text));
            }
            Err(ApiError::Strange(text)) => return Err(Stop::Violation(text)),
            Err(ApiError::Failed(..) | ApiError::Nobody | ApiError::Silence) => return Ok(false),
        };
        let found = Vec::from_iter(rows.iter().map(|it| it.value));
        let text = format!("{} at {moment} has {found:?}", self.name);
        if found != expected {
            return Err(Stop::Violation(format!("{text}, expected {expected:?}")));
        }
        monitor.note(&text);
        Ok(true)
    }

    /// Tries only once, because a cell refuses times for as long as its clocks disagree.
    async fn restore_to(&mut self, time_ms: u64) -> Result<(), Stop> {
        let (host, time) = (self.any_host(), self.table.monitor.time());
        let restore = ApiRequest::restore_to_time(&self.name, time_ms);
        match self.api.ask(&host, restore).await {
            Ok(_) if !time.was_majority_wrong.load(Ordering::Relaxed) => Ok(()),
            Ok(_) | Err(_) => Err(Stop::Uncertain),
        }
    }
}
