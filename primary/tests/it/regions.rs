//! Voters in several regions: no member takes a database out of its jurisdiction, and leadership moves to the preferred region.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use prometheus_client::registry::Registry;
use tidemark_host::{DiskPath, TcpConnector, TempDir};
use tidemark_net::{ClusterSecret, HttpClient, HttpOptions};
use tidemark_primary::{Join, Primary, PrimaryConfig, PrimaryError};
use tidemark_protocol::cell::{CellMember, JOIN_PATH};
use tidemark_protocol::node::{CreateDatabase, DatabaseInfo};
use tidemark_protocol::{Failure, FailureKind, Incarnation, Node, NodeId, Regions};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::calls::Operations;
use crate::harness::{create, request, run, start_registered, start_with};
use crate::voters::{Cell, DEADLINE, SECRET, eventually, free_address};

/// Puts the voters 1, 2 and 3 into these regions.
fn within(regions: [&str; 3], config: PrimaryConfig) -> PrimaryConfig {
    let place = usize::try_from(config.node.0).unwrap() - 1;
    PrimaryConfig {
        region: regions[place].parse().unwrap(),
        ..config
    }
}

/// A node in `region` with a directory of its own under `root`.
fn node(root: &DiskPath, id: u64, region: &str) -> PrimaryConfig {
    PrimaryConfig {
        cluster_secret: ClusterSecret::new(&[SECRET]).unwrap(),
        ..PrimaryConfig::new(
            root.join(id.to_string()),
            NodeId(id),
            Incarnation(id.into()),
            region.parse().unwrap(),
            format!("http://{}", free_address()),
        )
    }
}

async fn serve(config: PrimaryConfig) -> Arc<Primary> {
    serve_registered(config).await.0
}

async fn serve_registered(config: PrimaryConfig) -> (Arc<Primary>, Registry) {
    let listener = TcpListener::bind(config.advertise.strip_prefix("http://").unwrap());
    let listener = listener.await.unwrap();
    let (random, mut registry) = (config.node.0, Registry::default());
    let primary = start_registered(config, random, &mut registry).await;
    let primary = primary.unwrap();
    tokio::spawn(axum::serve(listener, primary.routes()).into_future());
    (primary, registry)
}

async fn create_in(primary: &Primary, jurisdiction: &str) -> Result<DatabaseInfo, Failure> {
    let create = CreateDatabase {
        name: format!("of-{jurisdiction}"),
        primary_location_hint: None,
        jurisdiction: Some(jurisdiction.to_owned()),
        replicated: true,
        size_limit: None,
        attributes: Default::default(),
    };
    primary.create(create, None).await
}

/// Creates a database at the current leader, and retries until the result is final.
async fn create_in_cell(cell: &Cell, jurisdiction: &str) -> Result<(), Failure> {
    eventually("the cell decides", async || {
        match create_in(&cell.leader().await.1, jurisdiction).await {
            Err(failure) if failure.kind.retryable() => None,
            // An earlier try created the database.
            Err(failure) if failure.kind == FailureKind::DatabaseExists => Some(Ok(())),
            decided => Some(decided.map(drop)),
        }
    })
    .await
}

async fn members(primary: &Primary) -> Vec<CellMember> {
    primary.status().await.cell.unwrap().members
}

async fn all_know_all_regions(cell: &Cell) {
    eventually("all voters know all regions", async || {
        let mut known = 0;
        for (_, voter) in cell.running() {
            let members = members(&voter).await;
            known += members
                .iter()
                .filter(|member| member.region.is_some())
                .count();
        }
        (known == 9).then_some(())
    })
    .await;
    cell.leader().await;
}

#[track_caller]
fn assert_outside(refused: &Failure, region: &str) {
    assert_eq!(refused.kind, FailureKind::BadRequest, "{refused}");
    let words = format!("region {region} of this cell is not in jurisdiction 'eu'");
    assert!(refused.message.contains(&words), "{refused}");
}

#[track_caller]
fn assert_moved(error: &PrimaryError) {
    let words = "on record in region WEUR and was started in ENAM, but the cell has databases of jurisdiction 'eu'";
    assert!(error.to_string().contains(words), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_voter_outside_the_jurisdiction_forbids_a_database_even_while_it_is_down() {
    let cell = Cell::start_tuned(|config| within(["WEUR", "EEUR", "ENAM"], config)).await;
    all_know_all_regions(&cell).await;
    assert_outside(&create_in_cell(&cell, "eu").await.unwrap_err(), "enam");
    cell.settled().await;

    cell.kill_all();
    cell.start_voter(NodeId(1)).await;
    cell.start_voter(NodeId(2)).await;
    assert_outside(&create_in_cell(&cell, "eu").await.unwrap_err(), "enam");
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_that_missed_a_database_does_not_come_back_outside_its_jurisdiction() {
    let cell = Cell::start_tuned(|config| within(["WEUR"; 3], config)).await;
    all_know_all_regions(&cell).await;
    cell.settled().await;
    cell.kill(NodeId(3));
    create_in_cell(&cell, "eu").await.unwrap();

    let moved = node(&cell.home(NodeId(3)).parent().unwrap(), 3, "ENAM");
    let refused = eventually("the files are free, and the voter refuses", async || {
        match start_with(moved.clone(), 9).await {
            // The voter starts if no other voter answers in time. It must then fail later.
            Ok(started) => Some(started.failed().await),
            Err(error) => matches!(error, PrimaryError::Members(_)).then_some(error),
        }
    });
    assert_moved(&timeout(DEADLINE, refused).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn lone_voter_moves_only_within_the_jurisdictions_of_its_databases() {
    let root = TempDir::new().unwrap();
    let start = async |region, random| start_with(node(root.path(), 1, region), random).await;
    let first = start("ENAM", 1).await.unwrap();
    first.wait_until_serving().await;
    first.stop().await;
    drop(first);

    let moved = start("WEUR", 2).await.unwrap();
    moved.wait_until_serving().await;
    let made = create_in(&moved, "eu").await.unwrap();
    assert_eq!(
        (made.primary_region.as_str(), made.first_region.as_str()),
        ("WEUR", "ENAM")
    );
    moved.stop().await;
    drop(moved);

    assert_moved(&start("ENAM", 3).await.unwrap_err());
    start("EEUR", 4).await.unwrap().stop().await;
}

/// Version 0.1.0 could leave a voter outside a jurisdiction. This test shrinks the jurisdiction to get the same state.
#[tokio::test(flavor = "multi_thread")]
async fn voter_that_is_outside_already_starts_and_is_reported() {
    let root = TempDir::new().unwrap();
    let regions: Regions = serde_json::from_str(r#"{"ENAM": {"jurisdictions": ["eu"]}}"#).unwrap();
    let config = node(root.path(), 1, "ENAM");
    let before = PrimaryConfig {
        regions,
        ..config.clone()
    };
    let before = start_with(before, 1).await.unwrap();
    before.wait_until_serving().await;
    let database = create_in(&before, "eu").await.unwrap().uuid;
    before.stop().await;
    drop(before);

    let after = start_with(config, 2).await.unwrap();
    after.wait_until_serving().await;
    run(&after, request(database, "CREATE TABLE t(a)", &[]))
        .await
        .unwrap();
    assert_eq!(members(&after).await[0].outside, ["eu"]);
    after.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_outside_joins_only_while_no_database_forbids_it_and_then_forbids_an_undeletion() {
    let root = TempDir::new().unwrap();
    let config = node(root.path(), 1, "WEUR");
    let join = Join {
        url: config.advertise.clone(),
        replace: None,
    };
    let joiner = |id| PrimaryConfig {
        join: Some(join.clone()),
        ..node(root.path(), id, "ENAM")
    };
    let leader = serve(config).await;
    leader.wait_until_serving().await;
    let database = create_in(&leader, "eu").await.unwrap().uuid;
    run(&leader, request(database, "CREATE TABLE t(a)", &[]))
        .await
        .unwrap();

    let refused = serve(joiner(2)).await;
    let why = timeout(DEADLINE, refused.failed()).await.unwrap();
    let why = tidemark_protocol::with_causes(&why);
    assert!(
        why.contains("is in region ENAM, but the cell has databases of jurisdiction 'eu'"),
        "{why}"
    );
    assert_eq!(members(&leader).await.len(), 1);
    refused.stop().await;

    leader.delete(database, None).await.unwrap();
    let second = serve(joiner(3)).await;
    eventually("the node is a member", async || {
        (members(&leader).await.len() == 2).then_some(())
    })
    .await;
    // Send the request to whichever of the two voters now leads.
    let refused = eventually("the cell decides", async || {
        let leads = if leader.status().await.leading {
            &leader
        } else {
            &second
        };
        let refused = leads.undelete(database).await.unwrap_err();
        (!refused.kind.retryable()).then_some(refused)
    });
    assert_outside(&refused.await, "enam");
    second.stop().await;
    leader.stop().await;
}

/// Whether any file below this folder has these bytes.
fn has_bytes(folder: &DiskPath, bytes: &[u8]) -> bool {
    folder.list().unwrap().into_iter().any(|path| {
        if path.is_dir() {
            return has_bytes(&path, bytes);
        }
        let content = std::fs::read(path).unwrap();
        content.windows(bytes.len()).any(|part| part == bytes)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_database_does_not_reach_a_node_that_joins_from_outside_its_jurisdiction() {
    let root = TempDir::new().unwrap();
    let config = node(root.path(), 1, "WEUR");
    let join = Some(Join {
        url: config.advertise.clone(),
        replace: None,
    });
    let leader = serve(config).await;
    leader.wait_until_serving().await;
    let within = create_in(&leader, "eu").await.unwrap().uuid;
    let anywhere = create(&leader, "anywhere").await;
    for database in [within, anywhere] {
        let sql = format!("CREATE TABLE t AS SELECT 'row of {database}'");
        run(&leader, request(database, &sql, &[])).await.unwrap();
        leader.delete(database, None).await.unwrap();
    }
    let row = format!("row of {within}");
    assert!(has_bytes(&root.path().join("1/log"), row.as_bytes()));

    let config = PrimaryConfig {
        join,
        ..node(root.path(), 2, "ENAM")
    };
    let (outside, registry) = serve_registered(config).await;
    eventually("the node has fetched the history", async || {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        text.contains("tidemark_history_fetching 0").then_some(())
    })
    .await;
    outside.stop().await;
    leader.stop().await;
    let has_history = |database| root.path().join(format!("2/archive/{database}")).exists();
    assert!(has_history(anywhere) && !has_history(within));
    assert!(!has_bytes(&root.path().join("2"), row.as_bytes()));
}

#[tokio::test(flavor = "multi_thread")]
async fn joining_node_that_names_no_region_is_kept_from_a_jurisdiction() {
    let root = TempDir::new().unwrap();
    let config = node(root.path(), 1, "WEUR");
    let cell = config.advertise.clone();
    let leader = serve(config).await;
    leader.wait_until_serving().await;
    create_in(&leader, "eu").await.unwrap();

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let join = serde_json::json!({ "node": 2, "incarnation": Incarnation(2), "url": url, "replace": null });
    let options = HttpOptions {
        connect_wait: DEADLINE,
        idle_max: DEADLINE,
        idle_count_max: 0,
    };
    let client = HttpClient::new(Arc::new(TcpConnector), options);
    let asked = Request::post(format!("{cell}{JOIN_PATH}"));
    let asked = asked.header("authorization", format!("Bearer {SECRET}"));
    let asked = asked.body(join.to_string()).unwrap();
    let answer = client.exchange(asked, DEADLINE, 1 << 16).await.unwrap();
    let answer = String::from_utf8_lossy(answer.body());
    assert!(answer.contains("does not name its region"), "{answer}");
    leader.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_returns_to_the_wanted_region() {
    let cell = Cell::start_tuned(|config| PrimaryConfig {
        lead_in: "WEUR".parse().ok(),
        lead_in_wait: Duration::from_millis(500),
        ..within(["ENAM", "WNAM", "WEUR"], config)
    })
    .await;
    let wanted = NodeId(3);
    cell.leader().await;
    cell.settled().await;
    cell.kill(wanted);
    cell.leader().await;
    cell.start_voter(wanted).await;
    eventually("the voter in WEUR leads", async || {
        (cell.leader().await.0 == wanted).then_some(())
    })
    .await;
}
