//! Scrapes the nodes' metrics with a real Prometheus, if it is installed.

use std::fs::File;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tidemark_skip::skipped;
use tidemark_tests::{Api, free_ports, wait};

use super::cluster::{Cluster, Service};
use crate::operator::{queries, text};

/// Time for Prometheus to start and to have scraped every node twice, for rates.
const SCRAPE_WAIT: Duration = Duration::from_secs(60);

/// Runs Prometheus with the shipped configuration. Every node must be scraped, every rule evaluated, and every dashboard query answered.
pub(crate) async fn check(cluster: &Cluster<'_>) {
    let Some(prometheus) = Prometheus::start(cluster) else {
        return;
    };
    let nodes = Service::NODES.len();
    wait::until("all nodes are scraped", SCRAPE_WAIT, async || {
        let up = prometheus.ask("sum(up)").await?;
        let twice = prometheus.ask("min(count_over_time(up[1h]))").await?;
        (number(&up) == Some(nodes as f64) && number(&twice) >= Some(2.0)).then_some(())
    })
    .await;
    for query in queries::all() {
        let answer = prometheus.ask(&query.text).await;
        assert!(answer.is_some(), "{}: {} is refused", query.of, query.text);
    }
    // A leader in each cell, and five replicas that the home sees, in their own regions.
    for (query, expected) in [
        ("sum(tidemark_log_leading)", 2.0),
        (
            "count(count by (region) (tidemark_primary_replica_confirm_lag_seconds))",
            5.0,
        ),
        ("count(tidemark_node_info{role=\"replica\"})", 5.0),
        (
            "sum(tidemark_replica_forwards_total{region=\"OC\",reason=\"write\"}) > bool 0",
            1.0,
        ),
    ] {
        // These voters have the real timeouts, so a scrape may fall into an election.
        wait::until(&format!("{query} is {expected}"), SCRAPE_WAIT, async || {
            (number(&prometheus.ask(query).await?) == Some(expected)).then_some(())
        })
        .await;
    }
    let rules = prometheus
        .get("/api/v1/rules")
        .await
        .expect("Prometheus answers");
    let groups = rules["groups"].as_array().expect("groups");
    let rules = groups
        .iter()
        .flat_map(|group| group["rules"].as_array().expect("rules"));
    let mut count = 0;
    for rule in rules {
        assert_eq!(rule["health"], "ok", "{rule}");
        count += 1;
    }
    assert_eq!(count, queries::alerts().len());
}

/// The value of an answer that is one number.
fn number(answer: &Value) -> Option<f64> {
    answer["result"][0]["value"][1].as_str()?.parse().ok()
}

struct Prometheus {
    api: Api,
    process: Child,
    // Declared last, so that the files are deleted after the process has exited.
    _directory: TempDir,
}

impl Prometheus {
    fn start(cluster: &Cluster<'_>) -> Option<Self> {
        let directory = tempfile::tempdir().expect("make a temporary directory");
        let mut config = text("prometheus/prometheus.yml").replace("5s", "1s");
        for service in Service::NODES {
            let shipped = format!("127.0.0.1:878{}", service as u8);
            let here = cluster.url(service).replace("http://", "");
            assert!(config.contains(&shipped), "{shipped} is not watched");
            config = config.replace(&shipped, &here);
        }
        let write = |name: &str, text: &str| {
            std::fs::write(directory.path().join(name), text).expect("write a temporary file");
        };
        write("prometheus.yml", &config);
        write("alerts.yml", &text("prometheus/alerts.yml"));
        let address = format!("127.0.0.1:{}", free_ports(1));
        let log = File::create(directory.path().join("log")).expect("make a log");
        let process = Command::new("prometheus")
            .arg("--config.file")
            .arg(directory.path().join("prometheus.yml"))
            .arg("--storage.tsdb.path")
            .arg(directory.path().join("data"))
            .args(["--web.listen-address", &address])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        match process {
            Ok(process) => Some(Self {
                api: Api::new(&format!("http://{address}")),
                process,
                _directory: directory,
            }),
            Err(error) => {
                skipped(&format!("Prometheus cannot be started: {error}"));
                None
            }
        }
    }

    /// Returns the `data` of a response, or `None` if Prometheus is not up yet or rejects the request.
    async fn get(&self, path: &str) -> Option<Value> {
        let reply = self.api.get(path).await.ok()?;
        (reply.json["status"] == "success").then(|| reply.json["data"].clone())
    }

    async fn ask(&self, query: &str) -> Option<Value> {
        let escaped: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        self.get(&format!("/api/v1/query?query={escaped}")).await
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
