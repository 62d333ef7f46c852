//! Checks a real cell's responses to every operation of the OpenAPI description.

use std::collections::BTreeSet;

use reqwest::Method;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tidemark_protocol::Right;
use tidemark_tests::{Cell, Cells, Claims, Description, Issuer, Node, Reply, SigningKey, wait};

use crate::node_program;

const D: &str = "/client/v4/accounts/acc/d1/database";
const SECRET: &str = "Bearer secret-of-the-tests";

/// Sends requests, and records the method, route and response status of each.
#[derive(Default)]
struct Walk(BTreeSet<(String, String, u16)>);

impl Walk {
    async fn ask(
        &mut self,
        node: &Node,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<reqwest::Body>,
    ) -> Reply {
        let reply = node.api().send(method.clone(), path, headers, body).await;
        let reply = reply.expect("the node answers");
        // `node.api()` has already validated the response against the description.
        let operation = Description::of_this_build().operation(&method, path);
        let operation = operation.expect("described");
        let noted = (method.to_string(), operation.path.clone(), reply.status);
        self.0.insert(noted);
        reply
    }

    async fn post(&mut self, node: &Node, path: &str, body: Value) -> Reply {
        self.ask(node, Method::POST, path, &[], body.to_string())
            .await
    }

    async fn get(&mut self, node: &Node, path: &str) -> Reply {
        self.ask(node, Method::GET, path, &[], "").await
    }

    /// Sends a request to a cell route, with or without the cluster secret.
    async fn cell(&mut self, node: &Node, path: &str, knows: bool, body: &str) -> Reply {
        let secret = [("authorization", SECRET)];
        let headers = if knows { &secret[..] } else { &[] };
        let method = match path {
            "" => Method::GET,
            _ => Method::POST,
        };
        let path = format!("/tidemark/v1/cell{path}");
        self.ask(node, method, &path, headers, body.to_owned())
            .await
    }

    /// The documented responses that match the filter `status` and were never seen.
    fn missing(&self, status: impl Fn(u16, &str) -> bool) -> Vec<String> {
        let description = Description::of_this_build();
        let mut missing = Vec::new();
        for operation in description.operations() {
            for (described, _) in description.answers(operation) {
                let asked = (
                    operation.method.to_string(),
                    operation.path.clone(),
                    described,
                );
                if status(described, &operation.path) && !self.0.contains(&asked) {
                    missing.push(format!("{asked:?}"));
                }
            }
        }
        missing
    }
}

async fn databases(walk: &mut Walk, node: &Node) {
    let made = walk.post(node, D, json!({ "name": "shop" })).await;
    let uuid = made.json["result"]["uuid"].as_str().expect("a UUID");
    let one = format!("{D}/{uuid}");
    walk.get(node, D).await;
    walk.get(node, &format!("{D}?name=sh&page=2&per_page=1"))
        .await;
    walk.get(node, &one).await;
    walk.get(node, &format!("{D}/shop?fields=uuid,name")).await;
    let auto = json!({ "read_replication": { "mode": "auto" } }).to_string();
    walk.ask(node, Method::PUT, &one, &[], auto.clone()).await;
    walk.ask(node, Method::PATCH, &one, &[], auto).await;
    let doomed = walk.post(node, D, json!({ "name": "doomed" })).await;
    assert_eq!(doomed.status, 200);
    let table = json!({ "sql": "CREATE TABLE t (a)" });
    walk.post(node, &format!("{D}/doomed/query"), table).await;
    walk.ask(node, Method::DELETE, &format!("{D}/doomed"), &[], "")
        .await;
    let uuid = doomed.json["result"]["uuid"].as_str().expect("a UUID");
    let deleted = walk.get(node, &format!("{D}?deleted=true")).await;
    assert_eq!(deleted.json["result"][0]["uuid"], uuid, "{}", deleted.text);
    let name = json!({ "new_name": "saved" });
    let undeleted = walk.post(node, &format!("{D}/{uuid}/undelete"), name).await;
    assert_eq!(undeleted.json["result"]["name"], "saved");
}

async fn queries(walk: &mut Walk, node: &Node) {
    let schema = "CREATE TABLE t (a INTEGER PRIMARY KEY, b, c REAL, d BLOB)";
    let insert = "INSERT INTO t VALUES (1, 'x', 1.5, x'0102'), (2, NULL, 9e999, x'')";
    let batch = json!({ "batch": [
        { "sql": schema },
        { "sql": insert },
        { "sql": "INSERT INTO t VALUES (?, ?, ?, ?)", "params": [3, true, null, [1, 2]] },
        { "sql": "SELECT * FROM t" },
    ] });
    let shop = format!("{D}/shop");
    walk.post(node, &format!("{shop}/query"), batch).await;
    for form in ["d1", "exact"] {
        for way in ["query", "raw"] {
            let id = uuid::Uuid::new_v4().to_string();
            let headers = [
                ("tidemark-values", form),
                ("x-d1-bookmark", "first-unconstrained"),
                ("tidemark-request-id", &id),
            ];
            let path = format!("{shop}/{way}");
            let body = json!({ "sql": "SELECT *, a AS b FROM t; SELECT 9223372036854775807 AS n" });
            walk.ask(node, Method::POST, &path, &headers, body.to_string())
                .await;
        }
    }
    let script = json!({ "sql": "BEGIN; UPDATE t SET b = b; SELECT 1; COMMIT;" });
    let ran = walk.post(node, &format!("{shop}/script"), script).await;
    assert_eq!(ran.json["result"][0]["results"], json!([]), "{}", ran.text);
    for refused in [json!({}), json!({ "sql": "SELECT * FROM nope" })] {
        walk.post(node, &format!("{shop}/query"), refused).await;
    }
    for path in ["/query", "/execute", "/d1/shop/query", "/d1/shop/execute"] {
        for shape in ["ROWS_AND_COLUMNS", "NONE"] {
            for body in [
                json!({ "sql": "SELECT * FROM t", "params": [] }),
                json!([{ "sql": "SELECT 1" }, { "sql": "UPDATE t SET b = 1" }]),
                json!({ "sql": "SELECT * FROM nope" }),
            ] {
                let path = format!("{path}?resultsFormat={shape}");
                let headers = [
                    ("x-d1-database-id", "shop"),
                    ("x-cf-d1-session-commit-token", "first-primary"),
                ];
                walk.ask(node, Method::POST, &path, &headers, body.to_string())
                    .await;
            }
        }
    }
}

async fn pipelines(walk: &mut Walk, node: &Node) {
    let headers = [("x-namespace", "shop")];
    let batch = json!({ "steps": [
        { "stmt": { "sql": "BEGIN" } },
        { "stmt": { "sql": "INSERT INTO t VALUES (:a, 2.5, 3, x'04')", "named_args": [
            { "name": "a", "value": { "type": "integer", "value": "100" } },
        ] } },
        { "condition": { "type": "ok", "step": 1 }, "stmt": { "sql": "COMMIT" } },
        { "condition": { "type": "error", "step": 2 }, "stmt": { "sql": "ROLLBACK" } },
        { "stmt": { "sql": "INSERT INTO t (a) VALUES (100)" } },
    ] });
    let requests = json!([
        { "type": "store_sql", "sql_id": 1, "sql": "SELECT * FROM t WHERE a = ?" },
        { "type": "describe", "sql_id": 1 },
        { "type": "batch", "batch": batch },
        { "type": "execute", "stmt": { "sql_id": 1, "args": [{ "type": "integer", "value": 100 }] } },
        { "type": "execute", "stmt": { "sql": "SELECT * FROM nope" } },
        { "type": "sequence", "sql": "UPDATE t SET b = 2; SELECT 1" },
        { "type": "get_autocommit" },
        { "type": "close_sql", "sql_id": 1 },
    ]);
    for path in ["", "/db/shop"] {
        for version in ["v2", "v3"] {
            walk.get(node, &format!("{path}/{version}")).await;
            let body = json!({ "requests": requests }).to_string();
            let path = format!("{path}/{version}/pipeline");
            let answer = walk.ask(node, Method::POST, &path, &headers, body).await;
            assert_eq!(answer.status, 200, "{}", answer.text);
        }
        let body = json!({ "batch": batch }).to_string();
        for cursor in ["v3/cursor", "v1/batch"] {
            let path = format!("{path}/{cursor}");
            let body = body.clone();
            walk.ask(node, Method::POST, &path, &headers, body).await;
        }
        for (sql, status) in [("SELECT 1", 200), ("SELEKT 1", 400)] {
            let body = json!({ "stmt": { "sql": sql } }).to_string();
            let path = format!("{path}/v1/execute");
            let answer = walk.ask(node, Method::POST, &path, &headers, body).await;
            assert_eq!(answer.status, status, "{}", answer.text);
        }
    }
}

/// Exercises the sync routes of embedded replicas.
async fn replicas(walk: &mut Walk, node: &Node) {
    let headers = [("x-namespace", "shop")];
    let mut ask = async |method, path: &str| {
        let reply = walk.ask(node, method, path, &headers, "").await;
        (reply.status, reply.json)
    };
    for root in ["", "/db/shop"] {
        let (dumped, _) = ask(Method::GET, &format!("{root}/dump")).await;
        assert_eq!(dumped, 200);
        let (_, info) = ask(Method::GET, &format!("{root}/info")).await;
        let newest = &info["current_generation"];
        let (file, _) = ask(Method::GET, &format!("{root}/export/{newest}")).await;
        assert_eq!(file, 200);
        let passed = ask(Method::GET, &format!("{root}/sync/{newest}/1/129")).await;
        assert_eq!(passed, (400, json!({ "generation": newest })));
        // A client that requests generation 1 has no pages yet.
        let (all, _) = ask(Method::GET, &format!("{root}/sync/1/1/129")).await;
        assert_eq!(all, 200);
        let (pushed, _) = ask(Method::POST, &format!("{root}/sync/{newest}/1/2")).await;
        assert_eq!(pushed, 403);
    }
}

async fn suggests_an_index(walk: &mut Walk, node: &Node) {
    let create = json!({ "sql": "CREATE TABLE IF NOT EXISTS visits (page TEXT)" });
    walk.post(node, &format!("{D}/shop/query"), create).await;
    let path = "/tidemark/v1/databases/shop/suggest-index";
    let sql = "SELECT * FROM visits WHERE page = ?";
    let advice = walk.post(node, path, json!({ "sql": sql })).await;
    assert_eq!(advice.json["result"]["plan"], json!(["SCAN visits"]));
    assert_eq!(
        advice.json["result"]["suggestions"][0]["statement"],
        r#"CREATE INDEX idx_visits_page ON "visits" ("page")"#
    );
    walk.get(node, "/tidemark/v1/databases/shop/slow-queries")
        .await;
    for wrong in ["SELECT * FROM visits …", "SELECT * FROM missing"] {
        let refused = walk.post(node, path, json!({ "sql": wrong })).await;
        assert_eq!(refused.status, 400, "{}", refused.text);
    }
}

async fn travels(walk: &mut Walk, node: &Node) {
    let travel = format!("{D}/shop/time_travel");
    let named = walk.get(node, &format!("{travel}/bookmark")).await;
    let bookmark = named.json["result"]["bookmark"]
        .as_str()
        .expect("a bookmark");
    let drop = json!({ "sql": "DROP TABLE t" });
    walk.post(node, &format!("{D}/shop/query"), drop).await;
    let history = format!("{travel}/history?schema=true&limit=1&timestamp=0s+ago");
    let history = walk.get(node, &history).await;
    let dropped = json!({ "type": "table", "name": "t", "change": "dropped" });
    assert_eq!(
        history.json["result"][0]["schema"][0], dropped,
        "{}",
        history.text
    );
    let found = walk.get(node, &format!("{travel}/search?table=t")).await;
    assert_eq!(
        found.json["result"]["transactions"][0]["schema"][0], dropped,
        "{}",
        found.text
    );
    let compared = walk
        .get(node, &format!("{travel}/compare?from={bookmark}&rows=1"))
        .await;
    assert_eq!(
        compared.json["result"]["differences"][0]["schema"], "dropped",
        "{}",
        compared.text
    );
    let preview = format!("{travel}/preview?bookmark={bookmark}");
    let preview = walk.get(node, &preview).await;
    let lost = &preview.json["result"]["differences"][0];
    assert_eq!(lost["schema"], "only_then", "{}", preview.text);
    let path = format!("{travel}/restore?bookmark={bookmark}");
    let restored = walk.ask(node, Method::POST, &path, &[], "").await;
    assert_eq!(restored.status, 200, "{}", restored.text);
    let newest = restored.json["result"]["bookmark"]
        .as_str()
        .expect("a bookmark");
    let path = format!("{travel}/restore_if?bookmark={bookmark}&if_bookmark={newest}");
    walk.ask(node, Method::POST, &path, &[], "").await;
    let sql = json!({ "sql": "CREATE TABLE mistaken AS SELECT 1 AS a" });
    let mistake = walk.post(node, &format!("{D}/shop/query"), sql).await;
    for route in ["revert_preview", "revert"] {
        let body = json!({ "transaction": mistake.bookmark() });
        let reverted = walk.post(node, &format!("{travel}/{route}"), body).await;
        assert_eq!(reverted.status, 200, "{}", reverted.text);
    }
    let branch = json!({ "name": "branch", "bookmark": bookmark });
    let branch = walk.post(node, &format!("{D}/shop/branch"), branch).await;
    assert_eq!(branch.json["result"]["name"], "branch", "{}", branch.text);
}

async fn the_rest(walk: &mut Walk, node: &Node) {
    suggests_an_index(walk, node).await;
    for path in [
        &format!("{D}/shop/time_travel/bookmark"),
        "/client/v4/accounts",
        "/client/v4/accounts/any",
        "/client/v4/memberships?page=2",
        "/client/v4/user",
        "/client/v4/user/tokens/verify",
        "/tidemark/v1/status",
        "/tidemark/v1/cluster",
        "/tidemark/v1/databases?pattern=s*&after=s",
        "/tidemark/v1/tokens/revoked",
        "/tidemark/v1/audit?limit=1000",
        "/tidemark/v1/load?seconds=1",
        "/tidemark/v1/usage?since=2026-01-01",
        "/tidemark/v1/openapi.json",
        "/health",
        "/ready",
        "/metrics",
    ] {
        let reply = walk.get(node, path).await;
        assert_eq!(reply.status, 200, "{path}");
    }
    // Every GET route about one database.
    for operation in Description::of_this_build().operations() {
        let path = operation.path.as_str();
        if operation.method == Method::GET && path.starts_with("/tidemark/v1/databases/") {
            let path = path.replace("/query", "/query?sql=SELECT+1");
            let path = path.replace("/live", "/live?sql=SELECT+1");
            let reply = walk.get(node, &path.replace("{database}", "shop")).await;
            assert_eq!(reply.status, 200, "{path}: {}", reply.text);
        }
    }
    let erasure = format!(
        "/tidemark/v1/erasures/{}",
        node.api().create("forgotten").await
    );
    assert_eq!(walk.get(node, &erasure).await.status, 200);
    let erased = walk.post(node, &erasure, json!({})).await.json["result"].take();
    assert_eq!(
        walk.post(node, "/tidemark/v1/remains", erased).await.status,
        200
    );
    assert_eq!(walk.get(node, "/tidemark/v1/replicas").await.status, 200);
    let unknown = "/tidemark/v1/replicas/00000000000000ff";
    let forgotten = walk.ask(node, Method::DELETE, unknown, &[], "").await;
    assert_eq!(forgotten.status, 200);
    let revoked = json!({ "id": "0123", "expires": 4_000_000_000_u64 });
    let revoked = walk
        .post(node, "/tidemark/v1/tokens/revoked", revoked)
        .await;
    assert_eq!(revoked.status, 200, "{}", revoked.text);
    let verify = "/tidemark/v1/databases/shop/verify";
    walk.ask(node, Method::POST, verify, &[], "").await;
    let check = "/tidemark/v1/databases/shop/integrity_check";
    walk.ask(node, Method::POST, check, &[], "").await;
    walk.ask(
        node,
        Method::POST,
        "/tidemark/v1/databases/catalogue/verify",
        &[],
        "",
    )
    .await;
    let groups = "d1StorageAdaptiveGroups(filter: { databaseId: \"shop\" }) { max { databaseSizeBytes } } \
                  d1AnalyticsAdaptiveGroups { count } d1QueriesAdaptiveGroups { count }";
    for query in [
        format!("{{ viewer {{ accounts {{ {groups} }} }} }}"),
        "{".to_owned(),
    ] {
        walk.post(node, "/client/v4/graphql", json!({ "query": query }))
            .await;
    }
}

/// A file of SQL, and its md5.
const FILE: (&str, &str) = (
    "CREATE TABLE imported (a); INSERT INTO imported VALUES (1);",
    "0c76cd3cccd4fe69e97bcaf546aff34a",
);

async fn transfers(walk: &mut Walk, node: &Node) {
    let import = format!("{D}/shop/import");
    let (text, etag) = FILE;
    let init = json!({ "action": "init", "etag": etag });
    let invited = walk.post(node, &import, init).await;
    let result = invited.json["result"].clone();
    let link = result["upload_url"].as_str().expect("a link");
    let link = link.trim_start_matches(&node.url());
    let other = walk.ask(node, Method::PUT, link, &[], "SELECT 2;").await;
    assert_eq!(other.status, 400, "its md5 is another than was announced");
    let sent = walk.ask(node, Method::PUT, link, &[], text).await;
    assert_eq!(sent.status, 200, "{}", sent.text);
    let ingest = json!({ "action": "ingest", "etag": etag, "filename": result["filename"] });
    let mut action = ingest;
    wait::soon("the file has run", async || {
        let told = walk.post(node, &import, action.take()).await;
        let result = &told.json["result"];
        assert_eq!(result["success"], true, "{result}");
        action = json!({ "action": "poll", "current_bookmark": result["at_bookmark"] });
        (result["status"] == "complete").then_some(())
    })
    .await;
    let again = walk.post(node, &import, action).await;
    assert_eq!(again.json["result"]["status"], "complete");
    let stranger = json!({ "action": "poll", "current_bookmark": "another" });
    let refused = walk.post(node, &import, stranger).await;
    assert_eq!(refused.json["result"]["success"], false);

    let export = format!("{D}/shop/export");
    let mut body = json!({ "output_format": "polling" });
    let url = wait::soon("the export is made", async || {
        let told = walk.post(node, &export, body.clone()).await;
        let result = &told.json["result"];
        assert_eq!(result["success"], true, "{result}");
        body["current_bookmark"] = result["at_bookmark"].clone();
        result["result"]["signed_url"].as_str().map(str::to_owned)
    })
    .await;
    let file = walk.get(node, url.trim_start_matches(&node.url())).await;
    assert!(file.text.contains("imported"), "{}", file.text);
    let nowhere = format!("/tidemark/v1/downloads/{}", "0".repeat(32));
    assert_eq!(walk.get(node, &nowhere).await.status, 404);
}

/// Every operation succeeds once, at a node that does not lead, and answers as it is described.
#[tokio::test(flavor = "multi_thread")]
async fn everything_that_is_described_succeeds_as_described() {
    let cell = Cell::start(node_program()).await;
    let leader = cell.leader().await;
    let follower = (leader + 1) % 3;
    let mut walk = Walk::default();
    for (node, only) in [(&cell.voters[follower], true), (&cell.replicas[0], false)] {
        if only {
            databases(&mut walk, node).await;
            queries(&mut walk, node).await;
            pipelines(&mut walk, node).await;
            replicas(&mut walk, node).await;
            travels(&mut walk, node).await;
            transfers(&mut walk, node).await;
        }
        the_rest(&mut walk, node).await;
    }
    moves(&mut walk).await;
    templates(&mut walk).await;
    apps(&mut walk).await;
    the_cell(&mut walk, &cell, leader).await;
    // Exclude status 500, which a request cannot provoke.
    let of_the_cell = |status: u16, path: &str| {
        status == 200 || path.starts_with("/tidemark/v1/cell") && status != 500
    };
    let missing = walk.missing(of_the_cell);
    assert_eq!(missing, Vec::<String>::new());
}

async fn moves(walk: &mut Walk) {
    let cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    cells.create("shop", 0).await;
    let (node, path) = (&cells.voters[1][0], format!("{D}/shop/move"));
    walk.post(node, &path, json!({ "to": "weur" })).await;
    walk.get(node, &path).await;
    walk.ask(node, Method::DELETE, &path, &[], "").await;
}

async fn templates(walk: &mut Walk) {
    let (key, keys) = (
        SigningKey::generate(),
        NamedTempFile::new().expect("a file"),
    );
    std::fs::write(&keys, key.public_pem()).expect("write the key");
    let flags = ["--token-key-file", &keys.path().display().to_string()];
    let cells = Cells::with_flags(node_program(), &[("ENAM", 1)], &flags).await;
    let claims = Claims {
        tidemark: Some(Right::ALL.map(|it| (it, vec!["*".to_owned()])).into()),
        ..Claims::default()
    };
    let token = format!(
        "Bearer {}",
        key.sign_with(&claims, &[("template", "shop".into())])
    );
    for (method, path, body) in [
        (Method::POST, D, r#"{"name":"shop"}"#),
        (
            Method::POST,
            "/tidemark/v1/databases",
            r#"{"name":"one","template":"shop"}"#,
        ),
        (Method::PUT, "/tidemark/v1/databases/two", ""),
    ] {
        let headers = [("authorization", token.as_str())];
        walk.ask(&cells.voters[0][0], method, path, &headers, body)
            .await;
    }
}

async fn apps(walk: &mut Walk) {
    let issuer = Issuer::new(&[(
        "shop",
        &format!(
            "database = 'of-{{sub}}'\ntemplate = 'shop'\n{}",
            Issuer::NO_LIMITS
        ),
    )]);
    let [apps, owner] = issuer.flags();
    let cells = Cells::with_flags(node_program(), &[("ENAM", 1)], &[&apps, &owner]).await;
    let node = &cells.voters[0][0];
    let view = json!({ "sql": Issuer::view_of("-- name: me\nSELECT $sub") });
    for (path, body) in [
        (D, json!({ "name": "shop" })),
        (&format!("{D}/shop/query"), view),
    ] {
        walk.ask(node, Method::POST, path, &[Issuer::OWNER], body.to_string())
            .await;
    }
    let bearer = format!("Bearer {}", issuer.sign(&json!({ "sub": "ada" })));
    for (method, rest) in [
        (Method::PUT, "database"),
        (Method::GET, "call/me"),
        (Method::POST, "call/me"),
    ] {
        let path = format!("/tidemark/v1/apps/shop/{rest}");
        walk.ask(node, method, &path, &[("authorization", &bearer)], "")
            .await;
    }
}

/// Exercises all cell routes, removing voters until one is left.
async fn the_cell(walk: &mut Walk, cell: &Cell, leader: usize) {
    let (leads, follows) = (&cell.voters[leader], &cell.voters[(leader + 1) % 3]);
    let known = walk.cell(leads, "", true, "").await.json;
    walk.cell(leads, "", false, "").await;
    walk.cell(&cell.replicas[0], "", true, "").await;
    let id = |at: usize| at as u64 + 1;
    let nobody = "f".repeat(32);
    let other = json!({ "node": id(leader), "incarnation": nobody, "url": "http://127.0.0.1:9" });
    let mine = known["incarnation"].as_str().expect("an incarnation");
    let same = known["members"]
        .as_array()
        .and_then(|members| {
            members
                .iter()
                .find(|member| member["node"] == known["node"])
        })
        .map(|member| json!({ "node": member["node"], "incarnation": mine, "url": member["url"] }))
        .expect("it is a member itself")
        .to_string();
    for (path, bodies) in [
        (
            "/join",
            vec![("{".to_owned(), 400), (other.to_string(), 409), (same, 200)],
        ),
        (
            "/transfer",
            vec![
                ("{".to_owned(), 400),
                (json!({ "to": 99 }).to_string(), 404),
            ],
        ),
        (
            "/remove",
            vec![
                ("{".to_owned(), 400),
                (json!({ "node": 99 }).to_string(), 404),
            ],
        ),
    ] {
        assert_eq!(walk.cell(leads, path, false, "{}").await.status, 401);
        let no_cell = walk.cell(&cell.replicas[0], path, true, "{}").await;
        assert_eq!(no_cell.status, 404, "{path}: {}", no_cell.text);
        for (body, status) in bodies {
            let reply = walk.cell(leads, path, true, &body).await;
            assert_eq!(reply.status, status, "{path} {body}: {}", reply.text);
            if status == 404 || status == 409 {
                let elsewhere = walk.cell(follows, path, true, &body).await;
                assert_eq!(elsewhere.status, 503, "{path}: {}", elsewhere.text);
            }
        }
    }
    let reply = walk.cell(leads, "/transfer", true, "{}").await;
    assert_eq!(reply.status, 200, "{}", reply.text);
    let leader = cell.successor(leader).await;
    for gone in (0..3).filter(|at| *at != leader) {
        let remove = json!({ "node": id(gone) }).to_string();
        wait::soon("a voter is removed", async || {
            let reply = walk.cell(&cell.voters[leader], "/remove", true, &remove);
            (reply.await.status == 200).then_some(())
        })
        .await;
    }
    let alone = &cell.voters[leader];
    let remove = json!({ "node": id(leader) }).to_string();
    assert_eq!(walk.cell(alone, "/remove", true, &remove).await.status, 409);
    assert_eq!(walk.cell(alone, "/transfer", true, "{}").await.status, 409);
}
