//! Rows that were deleted reach neither a token that is made afterwards, nor a copy of a template.

use reqwest::Method;
use serde_json::json;
use tidemark_tests::{Api, Cluster, Place, Reply, SigningKey, TransferTool};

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
async fn new_token_gets_no_stored_answer_of_an_earlier_request_and_runs_none_again() {
    let site = Site::start().await;
    site.run("CREATE TABLE t (v); INSERT INTO t VALUES ('secret')")
        .await;
    let pop = async |token: &str, request: &str| {
        let sql = "DELETE FROM t WHERE rowid = (SELECT min(rowid) FROM t) RETURNING v";
        let query = site.leader(token).query("shop", sql);
        let sent = query.header("tidemark-request-id", request).send().await;
        sent.expect("an answer")
    };
    let [earlier, later] = [(); 2].map(|()| uuid::Uuid::new_v4().to_string());
    assert!(pop(ROOT, &earlier).await.text.contains("secret"));
    site.run("INSERT INTO t VALUES ('kept'), ('last')").await;
    let historian = site.token(ROOT, "?history=true").await;
    let token = site.token(ROOT, "").await;

    let withheld = pop(&token, &earlier).await;
    assert_eq!(withheld.status, 200, "{}", withheld.text);
    assert_eq!(withheld.json["result"], json!([]));
    assert!(pop(&historian, &earlier).await.text.contains("secret"));
    // Neither retry has deleted a row, and the token gets the stored answer of its own request.
    for _ in 0..2 {
        let own = pop(&token, &later).await;
        assert!(own.text.contains("kept"), "{}", own.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_token_is_minted_from_rights_that_are_empty_or_misplaced() {
    let site = Site::start().await;
    for body in [
        r#"{"fine_grained_permissions":[]}"#,
        r#"{"fine_grained_permissions":null}"#,
        r#"{"permissions":[{"t":["t"],"a":["data_read"]}]}"#,
        r#"{"permissions":{"data_read":["t"]}}"#,
        r#"{"authorization":"read-only"}"#,
        r#"{"authorization":""}"#,
        r#"{"expiration":null}"#,
        r#"{"history":false}"#,
    ] {
        assert_eq!(site.mint(ROOT, "", body).await.status, 400, "{body}");
    }
    for parameters in [
        "?authorization=",
        "?authorization=full-access&authorization=read-only",
    ] {
        assert_eq!(site.mint(ROOT, parameters, "").await.status, 400);
    }
    let of_turso = r#"{"permissions":{"read_attach":{"databases":[]}}}"#;
    assert_eq!(site.mint(ROOT, "", of_turso).await.status, 200);
}

/// Leaves each of [`MARKS`] in a search index or in the statistics, and in no row.
const LEAVE_TRACES: [&str; 2] = [
    "CREATE VIRTUAL TABLE f USING fts5(v, content = '', contentless_delete = 1); INSERT INTO f (rowid, v) VALUES (1, 'kept'), (2, 'zebra');
     CREATE TABLE t (v); CREATE INDEX i ON t (v); INSERT INTO t VALUES ('kept'), ('specimen'); ANALYZE t;
     CREATE TABLE p (v F32_BLOB(2)); CREATE INDEX near ON p (libsql_vector_idx(v));
     INSERT INTO p VALUES (vector32('[1, 2]')), (vector32('[2, 1]')), (vector32(CAST('QRS@TUV@' AS BLOB)));
     CREATE VIRTUAL TABLE r USING rtree_i32(id, low, high, +note); INSERT INTO r VALUES (1, 5, 6, 'a'), (2, 0x41424344, 0x41424344, 'b')",
    "DELETE FROM f WHERE rowid = 2; DELETE FROM t WHERE rowid = 2; DELETE FROM p WHERE rowid = 3; DELETE FROM r WHERE id = 2",
];
const MARKS: [&str; 4] = ["zebra", "specimen", "QRS@TUV@", "ABCDABCD"];
/// Uses each index, and gives `1 1 1 ok`.
const SEARCH: &str = "SELECT concat_ws(' ', (SELECT group_concat(rowid) FROM f('kept OR zebra')), (SELECT id FROM vector_top_k('near', '[1, 2]', 1)),
    (SELECT group_concat(id) FROM r WHERE low >= 5), (SELECT * FROM pragma_integrity_check)) AS found";

impl Site {
    /// Starts with traces, and returns a token that was made afterwards.
    async fn with_traces() -> (Self, String) {
        let site = Self::start().await;
        for sql in LEAVE_TRACES {
            site.run(sql).await;
        }
        let token = site.token(ROOT, "").await;
        (site, token)
    }

    async fn assert_searchable(&self, token: &str, database: &str) {
        let found = self.leader(token).query(database, SEARCH).ok().await;
        assert_eq!(found.rows()[0], json!({ "found": "1 1 1 ok" }));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_token_reads_no_traces_by_sql() {
    let (site, token) = Site::with_traces().await;
    site.run(
        "CREATE TABLE own_data (id, block); CREATE VIEW blocks AS SELECT id, block FROM f_data;
         CREATE VIRTUAL TABLE spy USING fts5(block, content = blocks, content_rowid = id)",
    )
    .await;
    let api = site.leader(&token);
    for sql in [
        "SELECT block FROM f_data",
        "SELECT 1 FROM f_idx WHERE segid = 1 AND term > 'a'",
        "SELECT data FROM near_shadow",
        "SELECT data FROM r_node",
        "SELECT sample FROM sqlite_stat4",
        "UPDATE sqlite_stat4 SET neq = neq RETURNING sample",
        "INSERT INTO own_data SELECT * FROM f_data",
        "CREATE TABLE stolen AS SELECT * FROM blocks",
        "SELECT block FROM spy",
    ] {
        // The second try may find the statement in a cache.
        for _ in 0..2 {
            let reply = api.query("shop", sql).send().await.expect("an answer");
            assert_eq!(reply.status, 403, "{sql}: {}", reply.text);
            assert!(reply.text.contains("--history"), "{sql}: {}", reply.text);
            site.run(&sql.replace("TABLE", "TABLE IF NOT EXISTS")).await;
            site.run("DROP TABLE IF EXISTS stolen").await;
        }
    }
    let steps = ["BEGIN", "SELECT block FROM f_data"]
        .map(|sql| json!({ "type": "execute", "stmt": { "sql": sql } }));
    let (hrana, body) = (api.clone().undescribed(), json!({ "requests": steps }));
    let sent = hrana.send(Method::POST, "/db/shop/v2/pipeline", &[], body.to_string());
    let text = sent.await.expect("an answer").text;
    assert!(text.contains("--history"), "{text}");

    site.assert_searchable(&token, "shop").await;
    let harmless =
        "SELECT block FROM own_data; SELECT count(*) FROM f_data; ANALYZE t; DROP INDEX i";
    api.query("shop", harmless).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn export_for_a_new_token_has_no_traces_and_can_be_searched() {
    let (site, token) = Site::with_traces().await;
    let dump = async |token: &str| {
        let api = site.leader(token).undescribed();
        api.get("/db/shop/dump").await.expect("an answer").text
    };
    let marks_in = |dump: &str| {
        let hex = |mark: &str| String::from_iter(mark.bytes().map(|it| format!("{it:02x}")));
        MARKS.map(|it| dump.to_lowercase().contains(&hex(it)))
    };
    let clean = dump(&token).await;
    assert_eq!(marks_in(&clean), [false; 4], "{clean}");
    // No export has the samples or the nodes of an R*Tree.
    assert_eq!(marks_in(&dump(ROOT).await), [true, false, true, false]);

    site.leader(ROOT).create("copy").await;
    let path = "/v1/organizations/any/databases/copy/auth/tokens";
    let api = site.leader(ROOT).undescribed();
    let minted = api.send(Method::POST, path, &[], String::new()).await;
    let minted = minted.expect("an answer");
    let importer = minted.json["jwt"].as_str().expect("a token");
    let tool = TransferTool::through(site.leader(importer), site.cluster.primary.url());
    tool.import("copy", &clean).await;
    site.assert_searchable(ROOT, "copy").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_replica_of_a_new_token_gets_no_traces() {
    let (site, token) = Site::with_traces().await;
    for (token, has_marks) in [(ROOT, true), (&token, false)] {
        let file = site.file(token, "shop").await;
        assert_eq!(MARKS.map(|it| file.contains(it)), [has_marks; 4]);
    }
    site.assert_searchable(&token, "shop").await;

    // What is deleted later was open to the token, so it costs no second cleaning.
    let state = site
        .run("INSERT INTO f (rowid, v) VALUES (3, 'later')")
        .await;
    site.file(&token, "shop").await;
    assert_eq!(site.run("SELECT 1").await, state);
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_replica_gets_no_deleted_rowid() {
    let site = Site::start().await;
    site.run(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, v);
         INSERT INTO t SELECT value * 128 + 33, printf('kept%.900c', ' ') FROM generate_series(1, 3000)",
    )
    .await;
    // A key's last byte has its lowest seven bits, here a "!", and follows one that is no UTF-8.
    let keys = async || site.file(ROOT, "shop").await.matches("\u{fffd}!").count();
    assert!(keys().await > 3000);
    site.run("UPDATE t SET id = id + 1").await;
    // Page numbers and offsets may look alike.
    assert!(keys().await < 30, "{}", keys().await);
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
