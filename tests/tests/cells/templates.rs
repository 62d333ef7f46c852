//! Databases that begin as copies of a template, when asked for and on first use.

#![allow(clippy::unwrap_used)]

use futures_util::future::join_all;
use futures_util::{SinkExt as _, StreamExt as _};
use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Cells, Node, Point, Reply, wait};

use crate::names::{listed, send};
use crate::node_program;
use crate::project::Project;
use crate::service::{SEED, Service, ask};

const COPIES: &str = "/tidemark/v1/databases";
const HELD: &str = "primary::after_template";

async fn copy(node: &Node, body: Value) -> Reply {
    let api = node.api();
    let sent = api.send(Method::POST, COPIES, &[], body.to_string());
    sent.await.unwrap()
}

async fn set(node: &mut Node, name: &'static str, actions: &'static str) {
    node.set_point(&Point::Set { name, actions }).await;
}

async fn is_held(node: &Node) {
    let has_read = async || node.log().contains("a copy waits").then_some(());
    wait::soon("a copy has read its template", has_read).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_placed_like_a_new_database_within_the_jurisdiction_of_its_template() {
    let cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let (home, api) = (&cells.voters[0][0], cells.api(0).await);
    let open = json!({ "name": "open", "cell": 1, "size_limit": 1 << 20 });
    let bound = json!({ "name": "bound", "jurisdiction": "eu" });
    for (number, template) in [(1, open), (2, bound)] {
        assert_eq!(
            send(&api, Method::POST, "", template, number).await.status,
            200
        );
    }
    let empty = copy(home, json!({ "name": "a", "template": "bound" })).await;
    let made = &empty.json["result"];
    assert_eq!(
        (&made["cell"], &made["jurisdiction"]),
        (&json!(1), &json!("eu")),
        "{}",
        empty.text
    );

    api.query("open", SEED).ok().await;
    for (name, hint, cell) in [("b", "enam", 0), ("c", "weur", 1), ("d", "enam", 0)] {
        let add = format!("INSERT INTO plans VALUES ('{name}')");
        api.query("open", &add).ok().await;
        let body = json!({ "name": name, "template": "open", "primary_location_hint": hint });
        let made = copy(home, body).await.json["result"].take();
        assert_eq!(
            (&made["cell"], &made["size_limit"]),
            (&json!(cell), &json!(1 << 20))
        );
        let newest = api
            .query(name, "SELECT name FROM plans ORDER BY rowid DESC")
            .ok()
            .await;
        assert_eq!(newest.rows()[0]["name"], name);
        cells.move_to("open", cell).await;
    }

    for (body, reason) in [
        (json!({ "name": "b", "template": "open" }), "already exists"),
        (
            json!({ "name": "x", "template": "none" }),
            "there is no database 'none'",
        ),
        (
            json!({ "name": "x", "template": "../cell" }),
            "there is no database",
        ),
        (
            json!({ "name": "x", "template": "bound", "jurisdiction": "us" }),
            "must stay in 'eu'",
        ),
        (json!({ "name": "x", "template": "bound", "cell": 0 }), "eu"),
    ] {
        let refused = copy(home, body).await;
        assert!(
            refused.status == 400 && refused.text.contains(reason),
            "{}",
            refused.text
        );
    }
    let ignored = send(
        &api,
        Method::POST,
        "",
        json!({ "name": "x", "template": "open" }),
        3,
    )
    .await;
    assert!(ignored.text.contains(COPIES), "{}", ignored.text);
    assert!(listed(&api, "?name=x").await.is_empty());

    assert_eq!(
        send(&api, Method::DELETE, "open", Value::Null, 4)
            .await
            .status,
        200
    );
    assert_eq!(
        api.query("b", "SELECT * FROM plans")
            .ok()
            .await
            .rows()
            .len(),
        2
    );
    cells.verified().await;
}

/// Copies a template during a successful migration rollout. Returns the number of migrations that the copy has.
async fn copy_during_a_rollout(regions: &[(&str, usize)], is_sabotaged: bool) -> usize {
    let mut cells = Cells::start(node_program(), regions).await;
    let (project, last) = (Project::new(&cells.voters[0][0]), regions.len() - 1);
    cells.create("template", 0).await;
    project.add("1_init.sql", SEED);
    let apply = "migrations apply t-* --template template";
    let misspelt = project.fails(apply, &[]).await;
    assert!(misspelt.err.contains("no database matches"), "{misspelt:?}");
    cells.create("t-0", 0).await;
    project.ok(apply, &[]).await;
    project.add("2_more.sql", "ALTER TABLE plans ADD price");

    let voter = &mut cells.voters[last][0];
    set(voter, HELD, "return").await;
    if is_sabotaged {
        set(voter, "sabotage::template", "return").await;
    }
    let mut creation = project.command(
        "db create t-1 --template template --cell",
        &[&last.to_string()],
    );
    let creation = creation
        .stdout(std::process::Stdio::null())
        .spawn()
        .unwrap();
    is_held(voter).await;
    let early = project.run(apply, &["--retry-for", "0s"]).await;
    set(voter, HELD, "off").await;
    assert!(creation.wait_with_output().await.unwrap().status.success());
    if !early.has_succeeded {
        assert!(
            early.out.contains("unreachable, 1 database: t-1"),
            "{early:?}"
        );
        project.ok(apply, &[]).await;
    }
    let applied = voter.api().query("t-1", "SELECT * FROM d1_migrations");
    applied.ok().await.rows().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_misses_no_copy_unless_that_reads_its_template_before_it_has_its_name() {
    for regions in [&[("ENAM", 1)][..], &[("ENAM", 1), ("WEUR", 1)]] {
        let (sound, sabotaged) = tokio::join!(
            copy_during_a_rollout(regions, false),
            copy_during_a_rollout(regions, true)
        );
        assert_eq!((sound, sabotaged), (2, 1), "{regions:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retry_of_a_copy_gets_its_first_answer_after_the_template_was_deleted() {
    let cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let api = cells.api(0).await;
    cells.create("template", 0).await;
    let body = json!({ "name": "copy", "template": "template", "cell": 1 });
    let try_copy = async |node: &Node, id: &str| {
        let (api, headers) = (node.api(), [("tidemark-request-id", id)]);
        let sent = api.send(Method::POST, COPIES, &headers, body.to_string());
        sent.await.unwrap()
    };
    let [id, other_id] = [(); 2].map(|()| uuid::Uuid::new_v4().to_string());
    let first = try_copy(&cells.voters[0][0], &id).await;
    assert_eq!(first.json["result"]["cell"], 1, "{}", first.text);
    assert_eq!(
        send(&api, Method::DELETE, "template", json!({}), 1)
            .await
            .status,
        200
    );

    for node in cells.nodes() {
        assert_eq!(
            try_copy(node, &id).await.json["result"],
            first.json["result"]
        );
        let refused = try_copy(node, &other_id).await;
        assert_eq!(refused.status, 400, "{}", refused.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_during_a_copy_leaves_the_name_free() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    cells.create("template", 0).await;
    let api = cells.api(0).await;
    api.query("template", SEED).ok().await;
    let voter = &mut cells.voters[1][0];
    voter.set_point(&Point::Crash { name: HELD, nth: 1 }).await;
    let (body, own) = (
        json!({ "name": "t-1", "template": "template" }),
        voter.api(),
    );
    let lost = own.send(Method::POST, COPIES, &[], body.to_string()).await;
    assert!(lost.is_err());
    voter.dies_at(HELD, wait::SOON).await;
    assert_eq!(
        api.query("t-1", "SELECT 1").send().await.unwrap().status,
        503
    );
    cells.start_cell(1).await;
    let is_free = async || listed(&api, "?name=t-").await.is_empty().then_some(());
    wait::soon("the claim is withdrawn", is_free).await;
    assert_eq!(copy(&cells.voters[1][0], body).await.status, 200);
    assert_eq!(
        api.query("t-1", "SELECT * FROM plans")
            .ok()
            .await
            .rows()
            .len(),
        1
    );
}

/// A cluster with tokens, two replicas and a template.
#[tokio::test(flavor = "multi_thread")]
async fn first_use_creates_a_database_in_every_protocol() {
    let service = Service::start(&[("ENAM", 1)]).await;
    let (replica, token) = (&service.cells.replicas[0], &service.tenant);
    let (sql, in_url) = ("SELECT name FROM plans", "sql=SELECT+name+FROM+plans");
    let execute = json!({ "type": "execute", "stmt": { "sql": sql } });
    let requests = [
        ("POST ~/@/query", json!({ "sql": sql })),
        ("POST /d1/@/query", json!({ "sql": sql })),
        ("POST /db/@/v3/pipeline", json!({ "requests": [execute] })),
        ("GET /db/@/dump", Value::Null),
        (&format!("GET {COPIES}/@/query?{in_url}"), Value::Null),
    ];
    for (number, (line, body)) in requests.into_iter().enumerate() {
        let reply = ask(
            replica,
            token,
            &line.replace('@', &format!("t-{number}")),
            body,
        )
        .await;
        assert!(reply.text.contains("free"), "{line}: {}", reply.text);
    }
    // On these sockets, the token comes in a message.
    let open = json!({ "type": "request", "request_id": 1, "request": { "type": "open_stream", "stream_id": 1 } });
    let run = json!({ "type": "execute", "stream_id": 1, "stmt": { "sql": sql } });
    let run = json!({ "type": "request", "request_id": 2, "request": run });
    let watch = json!({ "type": "watch", "id": 1, "sql": sql, "token": token });
    for (path, messages) in [
        (
            "/db/t-5".to_owned(),
            vec![json!({ "type": "hello", "jwt": token }), open, run],
        ),
        (format!("{COPIES}/t-6/live"), vec![watch]),
    ] {
        let url = replica.url().replacen("http", "ws", 1) + &path;
        let (mut socket, _) = tokio_tungstenite::connect_async(url).await.unwrap();
        for message in messages {
            socket.send(message.to_string().into()).await.unwrap();
        }
        loop {
            let message = tokio::time::timeout(wait::SOON, socket.next()).await;
            let message = message.unwrap().unwrap().unwrap().to_string();
            assert!(!message.contains("error"), "{path}: {message}");
            if message.contains("free") {
                break;
            }
        }
    }

    for (line, status) in [
        ("GET ~/t-asked", 404),
        ("POST ~/other/query", 403),
        ("POST ~/template/query", 403),
        (&format!("PUT {COPIES}/other"), 403),
    ] {
        let body = line.starts_with("POST").then(|| json!({ "sql": sql }));
        assert_eq!(
            ask(replica, token, line, body.into()).await.status,
            status,
            "{line}"
        );
    }
    let unlimited = json!({ "name": "t-large", "template": "template", "size_limit": 1 << 30 });
    assert_eq!(
        ask(replica, token, &format!("POST {COPIES}"), unlimited)
            .await
            .status,
        403
    );
    assert_eq!(
        service.names().await,
        Vec::from_iter((0..7).map(|number| format!("t-{number}")))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn first_uses_at_all_nodes_create_one_database_and_none_after_its_deletion() {
    for regions in [&[("ENAM", 1)][..], &[("ENAM", 1), ("WEUR", 1)]] {
        let service = Service::start(regions).await;
        let nodes = Vec::from_iter(service.cells.nodes());
        let insert = async |node: &Node| {
            let body = json!({ "sql": "INSERT INTO plans VALUES ('paid')" });
            ask(node, &service.tenant, "POST ~/t-1/query", body).await
        };
        let admin = async |line, body| {
            let reply = ask(nodes[0], &service.root, line, body).await;
            assert_eq!(reply.status, 200, "{line}: {}", reply.text);
            reply
        };
        for node in &nodes {
            let asked = ask(node, &service.tenant, "GET ~/t-1", Value::Null).await;
            assert_eq!(asked.status, 404);
        }
        for reply in join_all(nodes.iter().cycle().take(12).map(|node| insert(node))).await {
            assert_eq!(reply.status, 200, "{}", reply.text);
        }
        admin("DELETE ~/t-1", Value::Null).await;
        // Poll, because a node that still has the database cached returns the generic 404.
        for node in &nodes {
            let says_why = async || {
                let refused = insert(node).await;
                assert_eq!(refused.status, 404, "{}", refused.text);
                refused.text.contains("was deleted").then_some(())
            };
            wait::soon("the node says why it creates nothing", says_why).await;
        }
        admin("POST ~/t-1/undelete", Value::Null).await;
        assert_eq!(insert(nodes[1]).await.status, 200);
        let rows = admin("POST ~/t-1/query", json!({ "sql": "SELECT * FROM plans" })).await;
        assert_eq!(rows.rows().len(), 1 + 12 + 1);
    }
}
