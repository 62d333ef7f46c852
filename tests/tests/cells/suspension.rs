//! A suspension and a rotation of tokens hold at every node, wherever the database goes.

#![allow(clippy::unwrap_used)]

use futures_util::{SinkExt as _, StreamExt as _};
use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Claims, Node, Reply, wait};

use crate::project::Project;
use crate::service::{Service, ask};

const READ: &str = "GET /tidemark/v1/databases/t-1/query?sql=SELECT+name+FROM+plans";
const PLATFORM: &str = "/v1/organizations/any/databases";

async fn write(node: &Node, token: &str) -> Reply {
    ask(
        node,
        token,
        "POST ~/t-1/query",
        json!({ "sql": "INSERT INTO plans VALUES ('paid')" }),
    )
    .await
}

/// Waits until reads and writes get these statuses at every node, and each refusal has this text.
async fn holds(service: &Service, token: &str, statuses: [u16; 2], text: &str) {
    for node in service.cells.nodes() {
        let is_so = async || {
            let replies = [
                ask(node, token, READ, Value::Null).await,
                write(node, token).await,
            ];
            let is_explained = replies
                .iter()
                .all(|it| it.status == 200 || it.text.contains(text));
            (is_explained && replies.map(|it| it.status) == statuses).then_some(())
        };
        wait::soon(&format!("{} answers {statuses:?}", node.name()), is_so).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn suspension_holds_at_all_nodes_through_a_move_and_an_undeletion_and_ends_sockets() {
    let mut service = Service::start(&[("ENAM", 1), ("WEUR", 1)]).await;
    let parent = service.cells.replicas[0].url();
    service
        .cells
        .add_replica("OC", 0, &["--copies", "asked", "--parent", &parent])
        .await;
    let (project, tenant) = (Project::new(&service.cells.voters[0][0]), &service.tenant);
    let run = async |line| project.ok(line, &["--token", &service.root]).await;
    holds(&service, tenant, [200, 200], "").await;
    let mut sockets = Vec::new();
    for node in service.cells.nodes() {
        let url = node.url().replacen("http", "ws", 1) + "/tidemark/v1/databases/t-1/live";
        let (mut socket, _) = tokio_tungstenite::connect_async(url).await.unwrap();
        let watch = json!({ "type": "watch", "id": 1, "sql": "SELECT 'ready'", "token": tenant });
        socket.send(watch.to_string().into()).await.unwrap();
        sockets.push(socket);
    }
    let mut each_gets = async |text: &str| {
        for socket in &mut sockets {
            let found = async {
                while !socket
                    .next()
                    .await
                    .unwrap()
                    .unwrap()
                    .to_string()
                    .contains(text)
                {}
            };
            tokio::time::timeout(wait::SOON, found).await.unwrap();
        }
    };
    each_gets("ready").await;

    run("db edit t-1 --access read").await;
    holds(
        &service,
        tenant,
        [200, 403],
        "suspended: it can only be read",
    )
    .await;
    // This could be the retry of a committed write, so it must not get SQLite's "already exists".
    for node in service.cells.nodes() {
        let (api, token) = (node.api(), format!("Bearer {tenant}"));
        let id = uuid::Uuid::new_v4().to_string();
        let headers = [("authorization", &*token), ("tidemark-request-id", &*id)];
        for (sql, status) in [
            ("CREATE TABLE plans (name)", 403),
            ("SELECT * FROM missing", 400),
        ] {
            let (path, body) = (Api::path("t-1/query"), json!({ "sql": sql }).to_string());
            let reply = api.send(Method::POST, &path, &headers, body).await.unwrap();
            assert_eq!(reply.status, status, "{}", reply.text);
        }
    }
    run("db edit t-1 --access none").await;
    holds(&service, tenant, [403, 403], "suspended").await;
    each_gets("suspended").await;
    holds(&service, &service.root, [200, 200], "").await;
    let copier = &service.copier;
    let copy = ask(
        &service.cells.voters[1][0],
        copier,
        "POST /tidemark/v1/databases",
        json!({ "name": "mine", "template": "t-1" }),
    )
    .await;
    assert!(
        copy.status == 403 && copy.text.contains("suspended"),
        "{}",
        copy.text
    );

    for line in [
        "db move t-1 --to weur",
        "db delete t-1",
        "db undelete t-1",
        "db branch t-1 t-2",
    ] {
        run(line).await;
    }
    assert_eq!(run("db info t-1 --json").await.json()["access"], "none");
    assert_eq!(
        run("db info t-2 --json").await.json()["access"],
        Value::Null
    );
    holds(&service, tenant, [403, 403], "suspended").await;
    run("db edit t-1 --access full").await;
    holds(&service, tenant, [200, 200], "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspension_that_began_while_a_replica_was_down_ends_there_too() {
    let mut service = Service::start(&[("ENAM", 1)]).await;
    let parent = service.cells.replicas[0].url();
    let on_demand = ["--copies", "asked", "--parent", &parent];
    service.cells.add_replica("OC", 0, &on_demand).await;
    let project = Project::new(&service.cells.voters[0][0]);
    let (root, tenant) = (service.root.clone(), service.tenant.clone());
    let run = async |line| project.ok(line, &["--token", &root]).await;
    let replica = service.cells.replicas.last_mut().unwrap();
    wait::soon("the replica has a copy", async || {
        ask(replica, &tenant, READ, Value::Null).await;
        let status = ask(replica, &root, "GET /tidemark/v1/status", Value::Null).await;
        status.text.contains(r#""name":"t-1""#).then_some(())
    })
    .await;
    replica.kill();
    run("db edit t-1 --access none").await;
    replica.start();
    replica.ready().await;
    assert_eq!(write(&service.cells.voters[0][0], &root).await.status, 200);
    holds(&service, &tenant, [403, 403], "suspended").await;
    run("db edit t-1 --access full").await;
    holds(&service, &tenant, [200, 200], "").await;
    let replica = service.cells.replicas.last_mut().unwrap();
    replica.kill_and_restart().await;
    holds(&service, &tenant, [200, 200], "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_before_the_settings_are_stored_shows_no_later_write() {
    for (is_revoked, status) in [(true, 401), (false, 403)] {
        let mut service = Service::start(&[("ENAM", 1)]).await;
        let (root, tenant) = (&service.root, &service.tenant);
        let (voter, replica) = (
            &mut service.cells.voters[0][0],
            &mut service.cells.replicas[1],
        );
        assert_eq!(write(voter, tenant).await.status, 200);
        let described = ask(voter, root, "GET ~/t-1", Value::Null).await;
        let file = replica.database_file(described.json["result"]["uuid"].as_str().unwrap());
        let read = async |replica: &Node, token: &str| {
            let query = replica
                .api()
                .query("t-1", "SELECT count(*) AS plans FROM plans");
            let query = query.bookmark("first-unconstrained");
            let sent = query.header("authorization", &format!("Bearer {token}"));
            sent.send().await
        };
        let has_plans = async |replica: &Node, count: u32| {
            let wanted = [
                &format!(r#""plans":{count}"#),
                r#""served_by_primary":false"#,
            ];
            wait::soon("the replica has the write", async || {
                let text = read(replica, root).await.ok()?.text;
                wanted.iter().all(|it| text.contains(it)).then_some(())
            })
            .await;
        };
        has_plans(replica, 2).await;
        let paths = [
            replica.data().join("settings"),
            file.with_file_name("listing"),
        ];
        let earlier = paths.each_ref().map(|it| std::fs::read(it).unwrap());

        let claims = Claims {
            jti: Some("lost".to_owned()),
            ..Claims::default()
        };
        let token = service.key.sign(&claims);
        assert_eq!(read(replica, &token).await.unwrap().status, 200);
        let line = if is_revoked {
            "token revoke --jti lost"
        } else {
            "db edit t-1 --access none"
        };
        Project::new(voter).ok(line, &["--token", root]).await;
        assert_eq!(write(voter, root).await.status, 200);
        has_plans(replica, 3).await;

        voter.kill();
        replica.kill();
        for (path, bytes) in paths.iter().zip(earlier) {
            std::fs::write(path, bytes).unwrap();
        }
        replica.start();
        has_plans(replica, 3).await;
        assert_eq!(read(replica, &token).await.unwrap().status, status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_in_the_platform_api_take_effect_once() {
    let service = Service::start(&[("ENAM", 1)]).await;
    let (replica, root) = (&service.cells.replicas[0], &service.root);
    let (api, token) = (replica.api().undescribed(), format!("Bearer {root}"));
    let send = async |id: u128, method, path: &str, body: Value| {
        let (id, path) = (
            uuid::Uuid::from_u128(id).to_string(),
            format!("{PLATFORM}{path}"),
        );
        let headers = [("authorization", &*token), ("tidemark-request-id", &*id)];
        let reply = api
            .send(method, &path, &headers, body.to_string())
            .await
            .unwrap();
        assert_eq!(reply.status, 200, "{}", reply.text);
        reply.json
    };
    let create = async |id| send(id, Method::POST, "", json!({ "name": "t-1" })).await;
    assert_eq!(create(1).await, create(1).await);
    send(2, Method::DELETE, "/t-1", Value::Null).await;
    create(3).await;
    send(2, Method::DELETE, "/t-1", Value::Null).await;
    for _ in 0..2 {
        send(4, Method::POST, "/t-1/auth/rotate", Value::Null).await;
    }
    let described = ask(&service.cells.voters[0][0], root, "GET ~/t-1", Value::Null).await;
    assert_eq!(
        described.json["result"]["token_generation"], 1,
        "{}",
        described.text
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn minted_token_opens_one_database_until_its_tokens_are_rotated() {
    let service = Service::start(&[("ENAM", 1), ("WEUR", 1)]).await;
    let (replica, root) = (&service.cells.replicas[1], &service.root);
    let platform = async |token: &str, line: &str, body| {
        ask(replica, token, &line.replace('@', PLATFORM), body).await
    };
    let seed = json!({ "type": "database", "value": "template" });
    let made = platform(
        root,
        "POST @",
        json!({ "name": "t-1", "location": "weur", "seed": seed }),
    )
    .await;
    assert_eq!(
        made.json["database"]["primaryRegion"], "weur",
        "{}",
        made.text
    );
    let mint = async |query: &str| {
        let minted = platform(
            root,
            &format!("POST @/t-1/auth/tokens?{query}"),
            Value::Null,
        )
        .await;
        minted.json["jwt"].as_str().expect(&minted.text).to_owned()
    };
    let (full, reader) = (
        mint("expiration=2w").await,
        mint("authorization=read-only").await,
    );
    holds(&service, &full, [200, 200], "").await;
    holds(&service, &reader, [200, 403], "right").await;
    for (token, line, body, status, text) in [
        (&full, "GET @/template", Value::Null, 403, "right"),
        (
            &full,
            "POST @/t-1/auth/tokens",
            Value::Null,
            403,
            "administer",
        ),
        (
            &service.tenant,
            "POST /v1/groups/default/auth/tokens",
            Value::Null,
            403,
            "administer",
        ),
        (
            &"none".to_owned(),
            "GET @",
            Value::Null,
            401,
            "Authentication",
        ),
        (root, "POST @", json!({ "name": "t-1" }), 409, "exists"),
        (
            root,
            "POST @",
            json!({ "name": "x", "is_schema": true }),
            400,
            "is_schema",
        ),
        (
            root,
            "POST @",
            json!({ "name": "x", "group": "eu" }),
            400,
            "the group 'eu'",
        ),
        (root, "POST @/t-1/wakeup", Value::Null, 400, "wakeup"),
        (root, "GET @/x", Value::Null, 404, "x"),
    ] {
        let refused = platform(token, line, body).await;
        let says = refused.json["error"]
            .as_str()
            .is_some_and(|it| it.contains(text));
        assert!(
            refused.status == status && says,
            "{line}: {} {}",
            refused.status,
            refused.text
        );
    }

    assert_eq!(
        platform(root, "POST @/t-1/auth/rotate", Value::Null)
            .await
            .status,
        200
    );
    holds(&service, &full, [401, 401], "rotated").await;
    let project = Project::new(replica);
    project.ok("db move t-1 --to enam --token", &[root]).await;
    holds(&service, &full, [401, 401], "rotated").await;
    for token in [&mint("").await, &service.tenant] {
        holds(&service, token, [200, 200], "").await;
    }
    let blocked = platform(
        root,
        "PATCH @/t-1/configuration",
        json!({ "block_writes": true, "size_limit": "1mb" }),
    )
    .await;
    assert_eq!(blocked.json["size_limit"], "1000000", "{}", blocked.text);
    holds(&service, &service.tenant, [200, 403], "suspended").await;

    // Setting one block flag must not clear the other.
    for blocks in ["block_reads", "block_writes"] {
        let blocked = platform(root, "PATCH @/t-1/configuration", json!({ blocks: true })).await;
        assert_eq!(blocked.json["block_reads"], true, "{}", blocked.text);
    }
    let unheeded = platform(
        root,
        "POST @/t-1/auth/tokens",
        json!({ "authorization": "read-only" }),
    )
    .await;
    assert_eq!(unheeded.status, 400, "{}", unheeded.text);
}
