//! The user-facing parts of cells: the commands, the cluster map, and the rate limiter.

use std::time::Duration;

use rate_limiter::{Limiter, MOVE_AFTER, Verdict};
use tidemark_client::CellId;
use tidemark_protocol::cluster::{CLUSTER_PATH, ClusterMap, ParentId};
use tidemark_tests::{Cells, Cluster, Node, wait};

use crate::node_program;

const CELLS: &[(&str, usize)] = &[("ENAM", 1), ("WEUR", 1)];

/// Runs `tidemark db` at the home. It must succeed or fail, and print these words.
async fn check(cells: &Cells, line: &str, expected: Result<&str, &str>) {
    let words: Vec<_> = ["db"].into_iter().chain(line.split(' ')).collect();
    let output = cells.voters[0][0].command(cells.directory(), &words).await;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let (Ok(words) | Err(words)) = expected;
    assert_eq!(
        output.status.success(),
        expected.is_ok(),
        "{line}: {printed}"
    );
    assert!(printed.contains(words), "{line}: {printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_place_move_and_cancel_and_say_why_not() {
    let mut cells = Cells::start(node_program(), CELLS).await;
    for (line, expected) in [
        ("create shop --location weur", Ok("in WEUR (cell 1)")),
        ("list", Ok("WEUR (cell 1)")),
        ("create wish --location oc", Ok("in ENAM, not in oc")),
        ("create lost --cell 7", Err("cell 7 cannot take")),
        ("create law --jurisdiction eu", Ok("in WEUR (cell 1)")),
        ("move law --to enam", Err("jurisdiction 'eu'")),
        ("move law --cancel", Err("no move to cancel")),
        ("move shop --to enam", Ok("shop is in ENAM (cell 0)")),
        ("info shop", Ok("ENAM (cell 0)")),
        ("move shop --cancel", Err("too late")),
    ] {
        check(&cells, line, expected).await;
    }
    cells.kill_cell(1);
    for (line, expected) in [
        ("move shop --cell 1 --wait 50ms", Err("and continues")),
        ("move shop", Ok("waits to move from ENAM (cell 0) to WEUR")),
        ("move shop --cancel", Ok("the move was cancelled")),
        ("move shop --to enam", Ok("shop is in ENAM (cell 0)")),
    ] {
        check(&cells, line, expected).await;
    }
}

async fn map_when(node: &Node, fits: impl Fn(&ClusterMap) -> bool) -> ClusterMap {
    wait::soon("the map shows it", async || {
        let reply = node.api().get(CLUSTER_PATH).await.expect("an answer");
        let map = serde_json::from_value(reply.json["result"].clone());
        Some(map.expect("a map")).filter(&fits)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn map_has_all_cells_and_children_and_outlasts_the_home() {
    let mut cells = Cells::start(node_program(), CELLS).await;
    cells.add_replica("APAC", 0, &[]).await;
    let parent_url = cells.replicas[0].url();
    cells.add_replica("OC", 0, &["--parent", &parent_url]).await;
    let parent = cells.replicas[0]
        .api()
        .status()
        .await
        .expect("a status")
        .node;
    let is_whole = |map: &ClusterMap| {
        let leaders = map.nodes.iter().filter(|node| node.leading);
        leaders.count() == 2
            && map
                .nodes
                .iter()
                .any(|node| node.parent == Some(ParentId(parent)))
    };
    for node in cells.nodes() {
        let map = map_when(node, is_whole).await;
        assert_eq!(
            (map.nodes.len(), map.cells.len(), map.complete),
            (4, 2, true)
        );
        assert_eq!(map.nodes[0].url, Some(node.url()));
    }
    let status = cells.replicas[1].api().get("/tidemark/v1/status").await;
    let status = &status.expect("an answer").json["result"];
    assert!(
        status["cell_id"] == 0 && status["parent"] == parent_url,
        "{status}"
    );

    cells.kill_cell(0);
    let map = map_when(&cells.voters[1][0], |map| map.cells[0].away).await;
    assert!(
        map.complete && !map.cells[1].away && map.nodes.len() == 4,
        "{map:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn database_of_a_key_follows_its_user_and_the_limit_stays_exact() {
    const LIMIT: u32 = 70;

    let cells = Cells::start(node_program(), CELLS).await;
    let clients = [0, 1].map(|cell| Cluster::client(&cells.voters[cell][0]));
    let limiters = [0, 1].map(|cell| {
        let hour = Duration::from_secs(3600);
        Limiter::per_key(&clients[cell], "limits", CELLS[cell].0, LIMIT, hour).deadline(wait::SOON)
    });
    let take = async |cell: usize| match limiters[cell].take("me").await.expect("a verdict") {
        Verdict::Admitted { left, .. } => Some(left),
        Verdict::Refused { .. } => None,
    };
    let place = async || clients[0].list_databases().await.expect("a list")[0].cell;

    let (first, second) = tokio::join!(take(1), take(1));
    assert_eq!(first.min(second), Some(LIMIT - 2));
    let mut left = (0..LIMIT - 2).rev();
    for _ in 0..MOVE_AFTER {
        assert_eq!((take(0).await, take(1).await), (left.next(), left.next()));
    }
    assert_eq!(place().await, Some(CellId(1)));
    for left in left {
        assert_eq!(take(0).await, Some(left));
    }
    wait::soon("the database follows", async || {
        place().await.filter(|cell| *cell == CellId::HOME)
    })
    .await;
    assert_eq!((take(0).await, take(1).await), (None, None));
}
