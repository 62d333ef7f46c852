//! Clients that begin to write and never commit, and the delay that they cause another writer.

use std::time::Duration;

use serde_json::{Value, json};
use tidemark_model::api::{Api, ApiRequest};
use tidemark_protocol::RequestId;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{DATABASE, Workload};

/// The documented delay that the first abandoned transaction causes a write. It halves for each next one, down to `LEAST`.
const FIRST: Duration = Duration::from_secs(5);
const LEAST: Duration = Duration::from_millis(300);
/// Tolerance for network latency, and for the 100 ms interval of the check for blocking transactions.
const SLACK: Duration = Duration::from_millis(700);
/// The request deadline, longer than all the delays together.
const DEADLINE: Duration = Duration::from_secs(115);

impl Workload {
    /// Fails if a write waits longer than documented, or if an abandoned transaction leaves a row.
    pub(super) async fn check_write_delays(
        &self,
        api: &Api,
        random: &mut fastrand::Rng,
    ) -> Result<(), String> {
        let hosts = self.layout.hosts();
        let mut any = || hosts[random.usize(..hosts.len())].clone();
        let (begun, mut has_begun) = mpsc::channel(1);
        let mut clients = JoinSet::new();
        for value in 1..=self.forgetful {
            let (api, host, begun) = (api.clone(), any(), begun.clone());
            clients.spawn(async move {
                let execute = |sql: String| json!({ "type": "execute", "stmt": { "sql": sql } });
                let insert = format!("INSERT INTO entries (value) VALUES ({value})");
                let requests = [execute("BEGIN IMMEDIATE".to_owned()), execute(insert)];
                let ask = ApiRequest::pipeline(DATABASE, json!({ "requests": requests }));
                let answer = api.ask(&host, ask.within(DEADLINE)).await;
                let answer = answer.map_err(|refusal| format!("{host}: {refusal:?}"))?;
                // Only the first client's signal is needed, so a full channel is fine.
                let _ = begun.try_send(());
                let results = answer.json["results"].as_array();
                let all_ok = |results: &Vec<Value>| results.iter().all(|one| one["type"] == "ok");
                match results.is_some_and(all_ok) {
                    true => Ok(()),
                    false => Err(format!("{host}: {}", answer.json)),
                }
            });
        }
        has_begun.recv().await;
        let mut written = 0;
        let mut stated = FIRST;
        while !clients.is_empty() {
            while let Some(ended) = clients.try_join_next() {
                ended.map_err(|panicked| format!("a client: {panicked}"))??;
            }
            let host = any();
            let value = u64::from(self.forgetful) + written + 1;
            let insert = ApiRequest::query(DATABASE, "INSERT INTO entries (value) VALUES (?)");
            let name = RequestId::new(uuid::Builder::from_u128(value.into()).into_uuid());
            let sent = Instant::now();
            let insert = insert.value(value).named(name).within(DEADLINE);
            let answer = api.ask(&host, insert).await;
            answer.map_err(|refusal| format!("a write at {host}: {refusal:?}"))?;
            let waited = sent.elapsed();
            self.monitor
                .note(&format!("write {written} waited for {waited:?}"));
            if waited > stated + SLACK {
                return Err(format!(
                    "write {written} waited for {waited:?}, and should for {stated:?}"
                ));
            }
            written += 1;
            stated = (stated / 2).max(LEAST);
        }
        let count = ApiRequest::query(
            DATABASE,
            "SELECT count(*) AS place, 0 AS value FROM entries",
        );
        let answer = api.ask(&hosts[0], count.linearizable()).await;
        let rows = answer.map_err(|refusal| format!("{refusal:?}"))?.rows()?;
        if rows.first().map(|row| row.place) != Some(written) {
            return Err(format!("{written} writes were made, and there is {rows:?}"));
        }
        Ok(())
    }
}
