//! Every route works at every kind of node for the databases of every cell, also during moves and outages.

mod overtaken;
mod tour;

use std::cell::Cell;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tidemark_deploy::{Direction, Link, Relay};
use tidemark_protocol::Right;
use tidemark_tests::{Api, Cells, Claims, Node, SigningKey, wait};

use self::tour::{SCHEMA, Tour};
use crate::node_program;

/// Two cells that require tokens, a replica with all copies of the second, and one without a catalogue.
struct Secured {
    cells: Cells,
    key: SigningKey,
    root: String,
    _keys: NamedTempFile,
}

impl Secured {
    async fn start(voters: usize) -> Self {
        let (key, keys) = (
            SigningKey::generate(),
            NamedTempFile::new().expect("a file"),
        );
        std::fs::write(&keys, key.public_pem()).expect("write the key");
        let flags = ["--token-key-file", &keys.path().display().to_string()];
        let mut cells =
            Cells::with_flags(node_program(), &[("ENAM", 1), ("WEUR", voters)], &flags).await;
        cells.add_replica("WEUR", 1, &[]).await;
        cells.add_replica("APAC", 0, &["--copies", "asked"]).await;
        Self {
            cells,
            root: token(&key, "*"),
            key,
            _keys: keys,
        }
    }

    fn admin<'t>(&'t self, node: &'t Node, database: &'t str) -> Tour<'t> {
        Tour::new(node, database, &self.root, "admin")
    }

    async fn create(&self, name: &str, cell: usize) -> String {
        let admin = self.admin(&self.cells.voters[0][0], name);
        let made = admin
            .result("POST ~", json!({ "name": name, "cell": cell }))
            .await;
        admin.ok("POST ~/@/query", json!({ "sql": SCHEMA })).await;
        made["uuid"].as_str().expect("a UUID").to_owned()
    }

    async fn move_to(&self, node: &Node, name: &str, cell: usize) {
        let admin = self.admin(node, name);
        admin.ok("POST ~/@/move", json!({ "cell": cell })).await;
        wait::soon("the database has moved", async || {
            (admin.result("GET ~/@/move", Value::Null).await["cell"] == cell).then_some(())
        })
        .await;
    }
}

/// Returns a token with all rights on `databases`. That string is also the token's id.
fn token(key: &SigningKey, databases: &str) -> String {
    let rights = [Right::Read, Right::Write, Right::Schema, Right::Administer];
    key.sign(&Claims {
        jti: Some(databases.to_owned()),
        tidemark: Some(
            rights
                .map(|right| (right, vec![databases.to_owned()]))
                .into(),
        ),
        ..Claims::default()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_works_at_every_node_for_every_cell() {
    // Followers take the same steps as a replica with all copies, and double the time.
    let cluster = &Secured::start(if cfg!(feature = "long") { 3 } else { 1 }).await;
    let places = [("east", "enam"), ("west", "weur")].into_iter().enumerate();
    join_all(places.map(|(cell, (name, hint))| async move {
        let uuid = cluster.create(name, cell).await;
        for (at, node) in cluster.cells.nodes().enumerate() {
            // If the token names the database by UUID, the request uses its name, and vice versa.
            let texts = [name, &uuid];
            let token = token(&cluster.key, texts[(at + cell) % 2]);
            let mut tour = Tour::new(node, texts[(at + cell + 1) % 2], &token, "tour");
            tour.operations().await;
            tour.queries().await;
            tour.pipelines(["", "/db/@"][cell], 1).await;
            tour.transactions().await;
            tour.transfers().await;

            let new = format!("{name}-{at}");
            let admin = cluster.admin(node, &new);
            let made = admin
                .result(
                    "POST ~",
                    json!({ "name": new, "primary_location_hint": hint }),
                )
                .await;
            let branch = admin
                .result("POST ~/@/branch", json!({ "name": format!("{new}-b") }))
                .await;
            assert_eq!([&made["cell"], &branch["cell"]], [cell; 2]);
            admin.ok("DELETE ~/@", Value::Null).await;
            assert_eq!(admin.ask("GET ~/@", Value::Null).await.status, 404);
            assert!(
                admin
                    .ok("GET ~?deleted=true", Value::Null)
                    .await
                    .text
                    .contains(&new)
            );
            assert_eq!(
                admin.result("POST ~/@/undelete", Value::Null).await["cell"],
                cell
            );
        }
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn token_learns_nothing_of_other_databases_and_is_revoked_everywhere() {
    let cluster = Secured::start(1).await;
    let own = cluster.create("own", 1).await;
    let (east, west) = (
        cluster.create("east", 0).await,
        cluster.create("west", 0).await,
    );
    cluster.move_to(&cluster.cells.replicas[0], "west", 1).await;
    let home = cluster.admin(&cluster.cells.voters[0][0], "west");
    let audit = home.ok("GET /tidemark/v1/audit", Value::Null).await.text;
    assert!(audit.contains(r#""action":"move""#), "{audit}");
    let others = [
        "none",
        "0192f3a4-5b6c-7d8e-9fa0-b1c2d3e4f506",
        "east",
        "west",
        &east,
        &west,
    ];
    let tokens = [token(&cluster.key, "own"), token(&cluster.key, &own)];
    for (node, token) in cluster
        .cells
        .nodes()
        .flat_map(|node| tokens.iter().map(move |it| (node, it)))
    {
        let tour = Tour::new(node, "own", token, "");
        for line in [
            "POST ~/@/query",
            "GET ~/@",
            "DELETE ~/@",
            "GET ~/@/move",
            "POST ~/@/undelete",
            "GET /db/@/dump",
            "GET /db/@/info",
            "POST /tidemark/v1/databases/@/verify",
        ] {
            let mut answers = Vec::new();
            for other in others {
                let body = line
                    .ends_with("query")
                    .then(|| json!({ "sql": "SELECT 1" }));
                let mut reply = tour.ask(&line.replace('@', other), body.into()).await;
                reply.headers.remove("date");
                answers.push((reply.status, reply.headers, reply.text));
            }
            answers.dedup();
            assert!(
                matches!(answers[..], [(403, ..)]),
                "{line} at {}: {answers:?}",
                node.name()
            );
        }
        assert_eq!(
            tour.ok("GET ~", Value::Null).await.json["result_info"]["total_count"],
            1
        );
    }
    let far = cluster.admin(&cluster.cells.replicas[0], "own");
    far.ok("POST /tidemark/v1/tokens/revoked", json!({ "id": "own" }))
        .await;
    for node in cluster.cells.nodes() {
        let tour = Tour::new(node, "own", &tokens[0], "");
        wait::soon("the token is revoked", async || {
            (tour.ask("GET /client/v4/user", Value::Null).await.status == 401).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_while_its_database_moves_there_and_back() {
    let cluster = Secured::start(1).await;
    let (uuid, token) = (cluster.create("shop", 0).await, token(&cluster.key, "shop"));
    let nodes: Vec<_> = cluster.cells.nodes().collect();
    let is_moving = Cell::new(true);
    let client = async |number: usize| {
        let (node, kind) = (nodes[number % nodes.len()], number / nodes.len());
        let mut tour = Tour::new(node, &uuid, &token, &kind.to_string());
        while is_moving.get() {
            match kind {
                0 => tour.pipelines("/db/@", 4).await,
                1 => tour.operations().await,
                _ => {
                    tour.queries().await;
                    tour.transactions().await;
                }
            }
        }
    };
    let mover = async {
        for round in 0..2 * tidemark_tests::rounds(2) {
            cluster
                .move_to(nodes[round / 2 % nodes.len()], "shop", 1 - round % 2)
                .await;
        }
        is_moving.set(false);
    };
    tokio::join!(mover, join_all((0..3 * nodes.len()).map(client)));

    // An export job and its download link stay in the old cell, and are reachable from every node.
    let mut body = json!({ "output_format": "polling" });
    let report = cluster
        .admin(nodes[0], "shop")
        .job("POST ~/@/export", body.clone())
        .await;
    body["current_bookmark"] = report["at_bookmark"].clone();
    cluster.move_to(nodes[0], "shop", 1).await;
    for node in &nodes {
        let tour = Tour::new(node, &uuid, &token, "");
        let report = tour.job("POST ~/@/export", body.clone()).await;
        assert!(
            tour.follow(Method::GET, &report["result"]["signed_url"], "")
                .await
                .contains(SCHEMA)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_whose_answer_is_lost_before_a_move_is_answered_by_the_new_cell() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    cells.create("shop", 1).await;
    let (any, source) = (([127, 0, 0, 1], 0).into(), cells.voters[1][0].address());
    let relay = Relay::start(any, source, Link::default(), 0)
        .await
        .expect("a relay");
    let via = format!("--via={}=http://{}", Cells::voter_id(1, 0), relay.address());
    cells.add_replica("ENAM", 0, &[&via]).await;
    let (api, owner) = (cells.replicas[0].api(), cells.api(1).await);
    api.query("shop", "CREATE TABLE t(n INTEGER PRIMARY KEY)")
        .ok()
        .await;
    relay.cut(Direction::FromTarget);
    let write = tokio::spawn(
        api.query("shop", "INSERT INTO t VALUES(NULL) RETURNING n")
            .ok(),
    );
    let rows = async || {
        owner
            .query("shop", "SELECT n FROM t")
            .ok()
            .await
            .rows()
            .clone()
    };
    wait::soon("the write has committed", async || rows().await.pop()).await;
    cells.move_to("shop", 0).await;
    drop(relay);
    let answer = write.await.expect("the write succeeds");
    assert_eq!(answer.header("tidemark-repeated"), Some("true"));
    assert_eq!(*answer.rows(), rows().await);
}

/// The frozen leader takes the write and never answers. The killed one refuses connections.
#[tokio::test(flavor = "multi_thread")]
async fn writes_count_once_across_elections_in_a_far_cell() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 3)]).await;
    cells.create("shop", 1).await;
    let api = cells.api(0).await;
    let write = async || {
        api.query("shop", "INSERT INTO t VALUES(NULL) RETURNING n")
            .ok()
            .await
    };
    api.query("shop", "CREATE TABLE t(n INTEGER PRIMARY KEY)")
        .ok()
        .await;
    let leader = cells.leader(1).await;
    cells.voters[1][leader].freeze();
    assert_eq!(write().await.rows()[0]["n"], 1);
    cells.voters[1][leader].thaw();
    cells.verified().await;
    let leader = cells.leader(1).await;
    cells.voters[1][leader].kill();
    assert_eq!(write().await.rows()[0]["n"], 2);
    let forwarded = async || {
        api.metric("tidemark_http_forwarded_total")
            .await
            .expect("metrics")
            .expect("a count")
    };
    let before = forwarded().await;
    write().await;
    assert_eq!(
        forwarded().await - before,
        1.0,
        "a known leader takes one request"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn other_cells_serve_while_the_home_and_a_nodes_own_cell_are_away() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 3), ("APAC", 1)]).await;
    cells.add_replica("ENAM", 0, &[]).await;
    cells.add_replica("WEUR", 1, &["--copies", "asked"]).await;
    for (name, cell) in [("cold", 2), ("moved", 0), ("reused", 1)] {
        cells.create(name, cell).await;
    }
    let survivors = |cells: &Cells| {
        [&cells.voters[1][0], &cells.replicas[0], &cells.replicas[1]].map(Node::api)
    };
    cells.create("warm", 2).await;
    for api in survivors(&cells) {
        for name in ["warm", "moved", "reused"] {
            api.query(name, "SELECT 1").ok().await;
        }
    }
    // The caches now name cells that have these databases no more.
    cells.move_to("moved", 2).await;
    let home = cells.api(0).await;
    let reused = home
        .get(&Api::path("reused"))
        .await
        .expect("an answer")
        .json;
    let path = Api::path(reused["result"]["uuid"].as_str().expect("a UUID"));
    for api in [&home, &cells.api(2).await] {
        let id = [(
            "tidemark-request-id",
            "0190a000-0000-7000-8000-000000000001",
        )];
        let deleted = api
            .send(Method::DELETE, &path, &id, "")
            .await
            .expect("an answer");
        assert_eq!(
            deleted.status, 200,
            "a deletion may be repeated: {}",
            deleted.text
        );
    }
    cells.create("reused", 2).await;
    cells.kill_cell(0);
    cells.voters[1][1..].iter_mut().for_each(Node::kill);
    join_all(survivors(&cells).map(|api| async move {
        for name in ["cold", "warm", "moved", "reused"] {
            api.query(
                name,
                "CREATE TABLE IF NOT EXISTS t(n); INSERT INTO t VALUES(1)",
            )
            .ok()
            .await;
        }
        // Only the home knows all names.
        for rest in ["", "none"] {
            let (path, soon) = (Api::path(rest), [("tidemark-deadline", "1s")]);
            let reply = api
                .send(Method::GET, &path, &soon, "")
                .await
                .expect("an answer");
            assert!([503, 408].contains(&reply.status), "{}", reply.text);
        }
    }))
    .await;
}
