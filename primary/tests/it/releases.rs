//! A cell remembers that none of its members runs a release with uncorrected SQL functions.

use serde_json::json;
use tidemark_protocol::NodeId;

use crate::cell::database;
use crate::harness::{named, request, rows};
use crate::voters::{Cell, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_restarts_while_a_voter_is_down_stores_corrected_results() {
    let cell = Cell::start().await;
    let db = database(&cell).await;
    eventually("the upgrade is on record", async || {
        let (_, leader) = cell.leader().await;
        leader.is_upgrade_recorded().then_some(())
    })
    .await;
    cell.kill_all();
    for node in [1, 2] {
        cell.start_voter(NodeId(node)).await;
    }
    let sql = "CREATE TABLE visits(at, day AS (date(at)));
        INSERT INTO visits VALUES ('2024-12-31 23:59:59.9999'); SELECT day FROM visits";
    let answer = cell.run(named(3, request(db, sql, &[]))).await;
    assert_eq!(rows(&answer), json!([["2024-12-31"]]));
}
