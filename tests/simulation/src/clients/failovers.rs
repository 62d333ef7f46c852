//! Measures how long writes through a replica stall while successive leaders are killed or hang.

use std::time::Duration;

use tidemark_model::api::{Api, ApiRequest};
use tidemark_protocol::RequestId;
use tokio::time::{Instant, sleep};

use super::{DATABASE, POLL_INTERVAL, Phase, Workload};

/// The longest time between two acknowledged writes. An election takes about a second, and may need a second round.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// The deadline of a write. It outlasts the fault, so only the replica can end the wait for a leader that hangs.
const DEADLINE: Duration = Duration::from_secs(30);

impl Workload {
    /// Fails if a write fails, or waits too long for the next leader.
    pub(super) async fn time_the_failovers(&self, api: &Api) -> Result<(), String> {
        let (_, host) = self.layout.replicas().next().ok_or("there is no replica")?;
        // Give the replica time to discover the new database.
        sleep(SILENCE_MAX).await;
        self.enter(Phase::Working);
        for value in (1_u64..).take_while(|_| self.phase() == Phase::Working) {
            let insert = ApiRequest::query(DATABASE, "INSERT INTO entries (value) VALUES (?)");
            let id = RequestId::new(uuid::Builder::from_u128(value.into()).into_uuid());
            let sent = Instant::now();
            let answer = api.ask(&host, insert.value(value).named(id).within(DEADLINE));
            answer
                .await
                .map_err(|refusal| format!("write {value}: {refusal:?}"))?;
            let waited = sent.elapsed();
            if waited > SILENCE_MAX {
                return Err(format!("write {value} waited for {waited:?}"));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
