//! Logging to standard error, including when its reader stalls.

use std::process::{Child, Command, Stdio};

use tidemark_tests::{Api, Cell, Layout, Node, free_ports, signal, wait};

use crate::node_program;

/// Far more than the number of lines that a node logs at start and shutdown.
const WRITES: usize = 300;

/// A process that is killed if the test fails.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // The process has already exited, unless the test failed.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A log line per write would fill the disk, and an error at shutdown would raise an alert at each restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_at_work_logs_no_line_for_each_write_and_stops_without_a_complaint() {
    let directory = tempfile::tempdir().expect("a directory");
    let address = format!("127.0.0.1:{}", free_ports(1));
    let log = directory.path().join("log");
    let process = Command::new(node_program())
        .args(["primary", "--region", "ENAM", "--listen", &address])
        .args(["--cluster-secret", "secret-of-the-test"])
        .arg("--data")
        .arg(directory.path().join("data"))
        // Use the default log level.
        .env_remove("RUST_LOG")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&log).expect("a file"))
        .spawn()
        .expect("start a node");
    let mut node = KillOnDrop(process);
    let api = Api::new(&format!("http://{address}"));
    wait::soon("the node is ready", async || {
        (api.get("/ready").await.ok()?.status == 200).then_some(())
    })
    .await;
    api.create("app").await;
    api.query("app", "CREATE TABLE t (n)").ok().await;
    for _ in 0..WRITES {
        api.query("app", "INSERT INTO t VALUES (1)").ok().await;
    }
    signal(node.0.id(), "TERM");
    let ended = wait::soon("the node stops", async || {
        node.0.try_wait().expect("look at a process")
    })
    .await;
    assert!(ended.success(), "{ended}");
    let log = std::fs::read_to_string(&log).expect("the log");
    assert!(log.contains("serving as primary"), "{log}");
    assert!(log.lines().count() < WRITES / 5, "{log}");
    for complaint in [" WARN ", " ERROR "] {
        assert!(!log.contains(complaint), "{log}");
    }
}

/// Hooks that renew certificates or rotate logs send SIGHUP, and must not end the node.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_logs_sighup_and_keeps_running() {
    let directory = tempfile::tempdir().expect("a directory");
    let words = vec!["primary".to_owned()];
    let mut node = Node::new("primary", node_program().as_ref(), directory.path(), words);
    node.start();
    node.ready().await;
    signal(node.pid(), "HUP");
    wait::soon("the node logs the signal", async || {
        node.log().contains("SIGHUP has no effect").then_some(())
    })
    .await;
    node.api().create("app").await;
    node.stop().await;
}

/// During a shutdown, the remaining voters and the replica lose their peers. They must not log that as an error.
#[tokio::test(flavor = "multi_thread")]
async fn a_cell_that_is_stopped_reports_no_error() {
    let mut cell = Cell::start(node_program()).await;
    let api = cell.voters[0].api();
    api.create("app").await;
    api.query("app", "CREATE TABLE t (n)").ok().await;
    cell.stop().await;
    for node in cell.nodes() {
        let log = node.log();
        // Ignore openraft, whose logs are off by default: it logs an error for each call that a shutdown interrupts.
        let errors: Vec<_> = log
            .lines()
            .filter(|line| line.contains(" ERROR ") && !line.contains(" openraft::"))
            .collect();
        assert!(errors.is_empty(), "{}: {errors:#?}", node.name());
    }
}

/// Repeated retry messages would drown out the rest of an outage's log.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_gone_costs_one_line_and_not_one_for_each_try() {
    let layout = Layout {
        voters: 1,
        ..Layout::default()
    };
    let mut cell = Cell::of(node_program(), layout).await;
    cell.voters[0].api().create("app").await;
    let replica = cell.replicas[0].api();
    let write = || {
        replica
            .query("app", "CREATE TABLE IF NOT EXISTS t (n)")
            .send()
    };
    wait::soon("the replica passes writes on", async || {
        (write().await.ok()?.status == 200).then_some(())
    })
    .await;
    cell.voters[0].kill();
    // The first write may have been in flight. Its outcome is unknown, which is logged separately.
    wait::soon("the replica knows that nobody leads", async || {
        (write().await.ok()?.status == 503).then_some(())
    })
    .await;
    for _ in 0..5 {
        assert_eq!(write().await.expect("an answer").status, 503);
    }
    cell.voters[0].start();
    wait::soon("the replica passes writes on again", async || {
        (write().await.ok()?.status == 200).then_some(())
    })
    .await;
    // Logging is asynchronous, so the log is complete only after the node has exited.
    cell.stop().await;
    let log = cell.replicas[0].log();
    let told = |what: &str| log.lines().filter(|line| line.contains(what)).count();
    assert_eq!(told("requests cannot be passed on to a node"), 1, "{log}");
    assert_eq!(told("requests are passed on to a node again"), 1, "{log}");
    assert!(told("WARN tidemark_router::forwarder") <= 2, "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_whose_log_nobody_reads_goes_on_and_counts_what_it_drops() {
    let directory = tempfile::tempdir().expect("a directory");
    let address = format!("127.0.0.1:{}", free_ports(1));
    let process = Command::new(node_program())
        .args(["primary", "--region", "ENAM", "--listen", &address])
        .args([
            "--cluster-secret",
            "secret-of-the-test",
            "--log",
            "trace,openraft=trace",
        ])
        .arg("--data")
        .arg(directory.path().join("data"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        // A pipe holds 64 KiB, and then blocks its writer.
        .stderr(Stdio::piped())
        .spawn()
        .expect("start a node");
    let mut node = KillOnDrop(process);
    let api = Api::new(&format!("http://{address}"));
    wait::soon("the node is ready", async || {
        (api.get("/ready").await.ok()?.status == 200).then_some(())
    })
    .await;
    api.create("app").await;
    api.query("app", "CREATE TABLE t (n)").ok().await;
    let mut written = 0;
    wait::soon("lines are dropped", async || {
        for _ in 0..20 {
            api.query("app", "INSERT INTO t VALUES (1)").ok().await;
            written += 1;
        }
        let dropped = api.metric("tidemark_dropped_log_lines_total").await;
        (dropped.expect("metrics")? > 0.0).then_some(())
    })
    .await;
    let counted = api.query("app", "SELECT count(*) AS n FROM t").ok().await;
    assert_eq!(counted.rows()[0]["n"], written);
    signal(node.0.id(), "TERM");
    let ended = wait::soon("the node stops", async || {
        node.0.try_wait().expect("look at a process")
    })
    .await;
    assert!(ended.success(), "{ended}");
}
