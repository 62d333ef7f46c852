//! Rows that were deleted reach neither a token that is made afterwards, nor a copy of a template.

use reqwest::Method;
use serde_json::json;
use tidemark_tests::{Api, Cluster, Place, Reply, SigningKey};

use crate::node_program;

const ROOT: &str = "token-of-the-file";
/// Every value that is deleted has this word: in rows, long rows, an index, its samples and a search index.
const FILL: &str = "CREATE TABLE t (v); CREATE INDEX i ON t (v); CREATE VIRTUAL TABLE f USING fts5(v);
    INSERT INTO t SELECT 'secret' || value FROM generate_series(1, 500);
    INSERT INTO t SELECT replace(hex(zeroblob(value * 700)), '00', 'secret') FROM generate_series(1, 9)";
/// The new rows reuse a part of the free pages.
const EMPTY: &str = "DELETE FROM t WHERE rowid % 50; UPDATE t SET v = 'kept';
    INSERT INTO t SELECT hex(zeroblob(value * 1100)) FROM generate_series(1, 4)";

struct Site {
    cluster: Cluster,
    _keys: [tempfile::NamedTempFile; 2],
}

impl Site {
    async fn start() -> Self {
        let key = SigningKey::generate();
        let keys = [key.public_pem(), key.private_pem()].map(|pem| {
            let file = tempfile::NamedTempFile::new().expect("a file");
            std::fs::write(&file, pem).expect("write a key");
            file
        });
        let [public, private] = keys.each_ref().map(|it| it.path().display().to_string());
        let words = [
            "--token-key-file",
            &public,
            "--token-signing-key",
            &private,
            "--token",
            ROOT,
        ];
        let cluster = Cluster::with_flags(node_program(), &[Place::near("WEUR")], &words).await;
        let site = Self {
            cluster,
            _keys: keys,
        };
        site.leader(ROOT).create("shop").await;
        site
    }

    fn leader(&self, token: &str) -> Api {
        self.cluster
            .primary
            .api()
            .with_token(Some(token.to_owned()))
    }

    async fn run(&self, sql: &str) -> String {
        self.leader(ROOT).query("shop", sql).ok().await.bookmark()
    }

    async fn mint(&self, asker: &str, parameters: &str, body: &str) -> Reply {
        let path = format!("/v1/organizations/any/databases/shop/auth/tokens{parameters}");
        let api = self.leader(asker).undescribed();
        let sent = api.send(Method::POST, &path, &[], body.to_owned()).await;
        sent.expect("an answer")
    }

    async fn token(&self, asker: &str, parameters: &str) -> String {
        let minted = self.mint(asker, parameters, "").await;
        let token = minted.json["jwt"].as_str();
        token
            .unwrap_or_else(|| panic!("{}", minted.text))
            .to_owned()
    }

    /// Returns the file with which an embedded replica begins.
    async fn file(&self, token: &str, database: &str) -> String {
        let api = self.leader(token).undescribed();
        let info = api
            .get(&format!("/db/{database}/info"))
            .await
            .expect("an answer");
        let path = format!("/db/{database}/export/{}", info.json["current_generation"]);
        let file = api.get(&path).await.expect("an answer");
        assert!(file.text.contains("kept"), "{}", file.status);
        file.text
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_token_sees_the_states_since_it_was_made_at_every_node() {
    let site = Site::start().await;
    let secret = site.run(FILL).await;
    let first = site.run(EMPTY).await;
    let token = site.token(ROOT, "?authorization=read-only").await;
    let migrator = site
        .token(ROOT, "?authorization=migration&expiration=1h")
        .await;
    let heir = site.token(&migrator, "?history=true").await;
    let historian = site.token(ROOT, "?history=true").await;
    let second = site.run("INSERT INTO t VALUES ('second')").await;
    let last = site.run("INSERT INTO t VALUES ('last')").await;

    for node in [&site.cluster.primary, &site.cluster.replicas[0]] {
        for (token, state, status) in [
            // This puts the answers into the node's caches.
            (&historian, &secret, 200),
            (&token, &secret, 403),
            (&heir, &secret, 403),
            (&token, &first, 200),
            (&token, &second, 200),
        ] {
            let api = node.api().with_token(Some(token.clone()));
            let query = api.query("shop", "SELECT count(*) FROM t");
            let query = query.header("tidemark-read", &format!("at={state}"));
            let mut replies = vec![query.send().await];
            for route in [
                format!("query?sql=SELECT+count(*)+FROM+t&at={state}"),
                format!("changes?since={state}&until={last}"),
                format!("changes?since=snapshot&until={state}"),
            ] {
                replies.push(
                    api.get(&format!("/tidemark/v1/databases/shop/{route}"))
                        .await,
                );
            }
            for reply in replies.into_iter().map(|it| it.expect("an answer")) {
                assert_eq!(reply.status, status, "{}: {}", node.name(), reply.text);
            }
        }
    }
    let future = Api::path("shop/time_travel/bookmark?timestamp=2999-01-01");
    let future = site.leader(ROOT).get(&future).await.expect("an answer");
    assert!(future.text.contains("in the future"), "{}", future.text);
    let listed = site
        .leader(&token)
        .get(&Api::path("shop/time_travel/history"))
        .await;
    let listed = listed.expect("an answer");
    assert_eq!(
        listed.json["result"].as_array().map(Vec::len),
        Some(2),
        "{}",
        listed.text
    );
    assert!(!site.file(&token, "shop").await.contains("secret"));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_token_is_minted_from_rights_that_are_empty_or_misplaced() {
    let site = Site::start().await;
    for body in [
        r#"{"fine_grained_permissions":[]}"#,
        r#"{"fine_grained_permissions":null}"#,
        r#"{"permissions":[{"t":["t"],"a":["data_read"]}]}"#,
        r#"{"permissions":{"data_read":["t"]}}"#,
    ] {
        assert_eq!(site.mint(ROOT, "", body).await.status, 400, "{body}");
    }
    assert_eq!(site.mint(ROOT, "?authorization=", "").await.status, 400);
    let of_turso = r#"{"permissions":{"read_attach":{"databases":[]}}}"#;
    assert_eq!(site.mint(ROOT, "", of_turso).await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_template_has_no_deleted_row_in_any_state() {
    let site = Site::start().await;
    let api = site.leader(ROOT);
    let searched = "INSERT INTO f VALUES ('secret'), ('kept'); ANALYZE";
    site.run(FILL).await;
    for (copy, more) in [("plain", "SELECT 1"), ("searched", searched)] {
        site.run(&format!("INSERT INTO t VALUES ('secret'); {more}"))
            .await;
        site.run(&format!("{EMPTY}; DELETE FROM f WHERE v = 'secret'"))
            .await;
        let body = json!({ "name": copy, "template": "shop" }).to_string();
        let made = api
            .send(Method::POST, "/tidemark/v1/databases", &[], body)
            .await;
        assert_eq!(made.expect("an answer").status, 200);

        assert!(!site.file(ROOT, copy).await.contains("secret"), "{copy}");
        let all = "SELECT count(*), sum(length(v)), (SELECT count(*) FROM f('kept')), (SELECT * FROM pragma_integrity_check) FROM t";
        let rows = async |name| api.query(name, all).ok().await.rows().clone();
        assert_eq!(rows(copy).await, rows("shop").await);
        let history = api
            .get(&Api::path(&format!("{copy}/time_travel/history")))
            .await;
        assert_eq!(
            history.expect("an answer").json["result"]
                .as_array()
                .map(Vec::len),
            Some(1)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_template_has_no_deleted_vector() {
    let site = Site::start().await;
    let api = site.leader(ROOT);
    site.run(
        "CREATE TABLE p (v F32_BLOB(2)); CREATE INDEX near ON p (libsql_vector_idx(v));
         INSERT INTO p VALUES (vector32('[1, 2]')), (vector32('[2, 1]')), (vector32('[1234.5, 777.25]'));
         DELETE FROM p WHERE rowid = 3",
    )
    .await;
    let body = json!({ "name": "copy", "template": "shop" }).to_string();
    let made = api
        .send(Method::POST, "/tidemark/v1/databases", &[], body)
        .await;
    assert_eq!(made.expect("an answer").status, 200);
    let traces = "SELECT count(*) AS n, max(instr(data, vector32('[1234.5, 777.25]')) > 0) AS found FROM near_shadow";
    for (database, found) in [("shop", 1), ("copy", 0)] {
        let reply = api.query(database, traces).ok().await;
        assert_eq!(
            reply.rows()[0],
            json!({ "n": 2, "found": found }),
            "{database}"
        );
    }
}
