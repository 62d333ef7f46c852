//! Alerts and dashboard against nodes that run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use reqwest::Method;
use tidemark_protocol::headers::SERVED_BY;
use tidemark_tests::{Api, Cluster, Place, wait};

use super::{exposition, queries};
use crate::node_program;

/// The metric that Prometheus generates itself.
const OF_PROMETHEUS: &str = "up";

/// A query for a metric that no node exports silently gives an empty panel, or an alert that never fires.
#[tokio::test]
async fn alerts_and_dashboard_name_metrics_that_nodes_show() {
    let places = [Place::near("WEUR"), Place::near("APAC")];
    let mut cluster = Cluster::start(node_program(), &places).await;
    let_lease_lapse(&mut cluster).await;
    let replica = &cluster.replicas[0];
    let session = Cluster::client(replica)
        .database("shop")
        .session(tidemark_client::SessionStart::Unconstrained);
    cluster.primary.api().create("shop").await;
    session
        .prepare("CREATE TABLE t (a)")
        .run()
        .await
        .expect("a write by way of the replica");
    cluster.settled(wait::SOON).await;
    session
        .prepare("SELECT a FROM t")
        .run()
        .await
        .expect("a read");

    let mut shown = BTreeSet::from([OF_PROMETHEUS.to_owned()]);
    let mut texts = String::new();
    for node in cluster.nodes() {
        // The replica's acknowledgement may still be in flight. The set of metric names does not depend on it.
        let reply = node.api().get("/metrics").await.expect("the node answers");
        shown.extend(exposition::samples(&reply.text));
        texts += &reply.text;
    }
    check_list_of_metrics(&texts);
    let mut asked = BTreeSet::new();
    for query in queries::all() {
        let missing: Vec<_> = query.metrics().difference(&shown).cloned().collect();
        assert!(
            missing.is_empty(),
            "{} asks for {missing:?}, which no node shows",
            query.of
        );
        asked.extend(query.metrics());
    }
    assert!(asked.len() > 30, "{asked:?}");
}

/// Kills the last replica while it has a read lease, and removes it. A leader shows the metric of lapses only after one.
async fn let_lease_lapse(cluster: &mut Cluster) {
    let (api, mut holder) = (
        cluster.primary.api(),
        cluster.replicas.pop().expect("a replica"),
    );
    let (path, headers) = (Api::path(""), [("content-type", "application/json")]);
    let body = r#"{"name": "leased", "reads": "global"}"#.to_owned();
    let created = api.send(Method::POST, &path, &headers, body).await;
    assert_eq!(created.expect("the node answers").status, 200);
    wait::soon("the replica reads under a lease", async || {
        let read = holder.api().query("leased", "SELECT 1").send().await.ok()?;
        (read.header(SERVED_BY)?.contains("/replica/")).then_some(())
    })
    .await;
    holder.kill();
    wait::soon("the leader counts the lapse", async || {
        let metrics = api.get("/metrics").await.ok()?.text;
        metrics.contains("holder_lapses_total{").then_some(())
    })
    .await;
}

/// Fails unless the manual lists each metric as the nodes describe it. `TIDEMARK_BLESS=1` writes those rows anew. Other rows
/// stay, because a node shows some metrics only after their first event.
fn check_list_of_metrics(texts: &str) {
    const HEAD: &str = "| metric | type | meaning |\n|---|---|---|\n";

    let comments = |kind: &'static str| {
        let lines = texts.lines().filter_map(|line| line.strip_prefix(kind));
        BTreeMap::from_iter(lines.filter_map(|rest| rest.split_once(' ')))
    };
    let path = super::path("../docs/reference/metrics.md");
    let page = std::fs::read_to_string(&path).expect("the list of metrics");
    let (introduction, listed) = page.split_once(HEAD).expect("a table");
    let name = |row: &str| row.split('`').nth(1).expect("a name").to_owned();
    let mut rows = BTreeMap::from_iter(listed.lines().map(|row| (name(row), format!("{row}\n"))));
    let types = comments("# TYPE ");
    for (name, help) in comments("# HELP ") {
        let row = format!("| `{name}` | {} | {help} |\n", types[name]);
        rows.insert(name.to_owned(), row);
    }
    let rows = String::from_iter(rows.into_values());
    if std::env::var_os("TIDEMARK_BLESS").is_some() {
        std::fs::write(path, [introduction, HEAD, &rows].concat()).expect("write the list");
    } else {
        assert_eq!(listed, rows, "run this test with TIDEMARK_BLESS=1");
    }
}

/// An alert pages an operator, so it must explain its meaning and remedy, and ignore transient problems.
#[test]
fn alerts_are_explained_and_patient() {
    let manual = std::fs::read_to_string(super::path("../docs/run/alerts.md"));
    let manual = manual.expect("docs/run/alerts.md");
    let alerts = queries::alerts();
    assert!(alerts.len() >= 15);
    for (name, rule) in &alerts {
        assert!(
            manual.contains(&format!("`{name}`")),
            "{name} is not explained"
        );
        let severity = rule["labels"]["severity"].as_str().unwrap_or_default();
        assert!(
            ["page", "ticket"].contains(&severity),
            "{name}: severity '{severity}'"
        );
        assert!(
            rule["annotations"]["summary"].is_string(),
            "{name} has no summary"
        );
        // An alert without `for` must use a range selector instead.
        let looks_back = rule["expr"].as_str().is_some_and(|text| text.contains('['));
        assert!(
            rule["for"].is_string() || looks_back,
            "{name} fires at once"
        );
    }
    let names: BTreeSet<_> = alerts.iter().map(|(name, _)| name).collect();
    assert_eq!(names.len(), alerts.len(), "a name is used twice");
}

/// Grafana drops panels whose ids are the same, and draws those that overlap over each other.
#[test]
fn dashboard_s_panels_have_ids_places_and_a_data_source_of_their_own() {
    let dashboard = queries::dashboard();
    let panels = dashboard["panels"].as_array().expect("panels");
    let (mut ids, mut taken) = (BTreeSet::new(), BTreeSet::new());
    for panel in panels {
        let title = &panel["title"];
        assert!(
            ids.insert(panel["id"].as_u64().expect("an id")),
            "{title}: its id is another's"
        );
        let [x, y, w, h] =
            ["x", "y", "w", "h"].map(|side| panel["gridPos"][side].as_u64().expect("a place"));
        assert!(x + w <= 24, "{title} is wider than the grid");
        for cell in (x..x + w).flat_map(|x| (y..y + h).map(move |y| (x, y))) {
            assert!(
                taken.insert(cell),
                "{title} lies over another panel at {cell:?}"
            );
        }
        if panel["type"] != "row" {
            assert_eq!(panel["datasource"]["uid"], "${datasource}", "{title}");
            assert!(
                !panel["targets"].as_array().expect("targets").is_empty(),
                "{title}"
            );
        }
    }
    let variables = dashboard["templating"]["list"]
        .as_array()
        .expect("variables");
    let names: Vec<_> = variables.iter().map(|variable| &variable["name"]).collect();
    assert_eq!(names, ["datasource", "cluster"]);
}

/// Longest that a promtool may take.
const PROMTOOL_WAIT: Duration = Duration::from_secs(60);

/// Checks the files with Prometheus's own parser, if `promtool` is installed.
#[tokio::test]
async fn promtool_accepts_rules_and_configuration() {
    for (what, file) in [
        (["check", "rules"], "prometheus/alerts.yml"),
        (["check", "config"], "prometheus/prometheus.yml"),
        (["test", "rules"], "prometheus/alerts.test.yml"),
    ] {
        let mut promtool = std::process::Command::new("promtool");
        promtool.args(what).arg(super::path(file));
        match tidemark_tests::program::run(&mut promtool, PROMTOOL_WAIT).await {
            Ok(ran) => assert!(ran.success(), "{ran:?}"),
            Err(error) => tidemark_skip::skipped(&format!("no promtool: {error}")),
        }
    }
}
