//! Reads by GET and tokens for one query, at real nodes. The suite `packaging` puts caches in front of them.

use std::process::Command;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_protocol::crc::MessageCrc;
use tidemark_protocol::live::ETag;
use tidemark_tests::{Cells, Claims, Node, QueryClaim, QueryTokens, Reply, program, wait};

use crate::node_program;

const OWNER: (&str, &str) = QueryTokens::OWNER;
const SQL: &str = QueryTokens::SQL;
const PRIVATE: &str = "private, no-cache";

async fn get(node: &Node, path: &str, headers: &[(&str, &str)]) -> Reply {
    let reply = node
        .api()
        .send(Method::GET, path, headers, "")
        .await
        .expect("the node answers");
    if reply.status >= 400 {
        assert_eq!(control(&reply), "no-store", "{}", reply.text);
    }
    reply
}

fn control(reply: &Reply) -> &str {
    reply.header("cache-control").expect(&reply.text)
}

fn etag(reply: &Reply) -> &str {
    reply.header("etag").expect(&reply.text)
}

fn rows(reply: &Reply) -> &Value {
    reply.json.get("rows").expect(&reply.text)
}

async fn until_a_request_waits(node: &Node) {
    wait::soon("a request waits", async || {
        let waiting = node.api().metric("tidemark_http_requests_in_flight").await;
        (waiting.expect("the metrics") >= Some(1.0)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etag_names_the_rows_at_every_node_and_in_every_encoding() {
    let chat = QueryTokens::start(node_program(), &[]).await;
    let (primary, replica) = (&chat.cluster.primary, &chat.cluster.replicas[0]);
    let lobby = QueryTokens::room("lobby", &[]);
    let first = get(primary, &lobby, &[OWNER]).await;
    assert_eq!(first.text, r#"{"columns":["text"],"rows":[["hello"]]}"#);
    assert_eq!(
        etag(&first),
        format!("W/\"{}\"", ETag::of(first.text.as_bytes()))
    );
    assert_eq!(first.header("vary"), Some("authorization, accept-encoding"));

    let elsewhere = chat
        .write("INSERT INTO messages VALUES ('hall', 'other')")
        .await;
    let after = QueryTokens::room("lobby", &[("after", &elsewhere)]);
    for tags in [
        etag(&first),
        &etag(&first)[2..],
        &format!("\"other\", {}", etag(&first)),
        "*",
    ] {
        let same = get(replica, &after, &[OWNER, ("if-none-match", tags)]).await;
        assert_eq!(
            (same.status, etag(&same), control(&same)),
            (304, etag(&first), PRIVATE)
        );
        assert_eq!(same.bookmark(), elsewhere);
    }

    let written = chat
        .write("INSERT INTO messages VALUES ('lobby', hex(zeroblob(2000)))")
        .await;
    let after = QueryTokens::room("lobby", &[("after", &written)]);
    let changed = get(replica, &after, &[OWNER, ("if-none-match", etag(&first))]).await;
    assert_eq!(rows(&changed), &json!([["hello"], ["0".repeat(4000)]]));
    let packed = reqwest::Client::new().get(format!("{}{after}", replica.url()));
    let packed = packed
        .header(OWNER.0, OWNER.1)
        .header("accept-encoding", "zstd");
    let packed = packed.send().await.expect("the node answers");
    assert_eq!(packed.headers()["etag"], etag(&changed));
    let packed = packed.bytes().await.expect("a body");
    assert_eq!(
        zstd::decode_all(&packed[..]).expect("zstd"),
        changed.text.as_bytes()
    );

    let past = QueryTokens::room("lobby", &[("at", &first.bookmark())]);
    let past = get(replica, &past, &[OWNER]).await;
    assert_eq!(
        (etag(&past), past.bookmark()),
        (etag(&first), first.bookmark())
    );
    for (values, kind) in [("d1", "real"), ("exact", "integer")] {
        let path = QueryTokens::path(
            "chat",
            &[
                ("sql", "SELECT typeof(?)"),
                ("params", "[7]"),
                ("values", values),
            ],
        );
        assert_eq!(rows(&get(replica, &path, &[OWNER]).await), &json!([[kind]]));
    }

    let (one, delete) = (("sql", "SELECT 1"), ("sql", "DELETE FROM messages"));
    for (parameters, status) in [
        (&[][..], 400),
        (&[delete], 400),
        (&[delete, ("at", &elsewhere)], 400),
        (&[("sql", "SELECT 1; SELECT 2")], 400),
        (&[("sql", "SELECT * FROM missing")], 400),
        (&[one, one], 400),
        (&[one, ("afer", &written)], 400),
        (&[one, ("after", "yesterday")], 400),
        (&[one, ("params", "7")], 400),
        (&[one, ("at", &written), ("unless", etag(&first))], 400),
        (&[("sql", &" ".repeat(8000))], 413),
    ] {
        let reply = get(replica, &QueryTokens::path("chat", parameters), &[OWNER]).await;
        assert_eq!(reply.status, status, "{parameters:?}: {}", reply.text);
    }
    assert_eq!(get(primary, &lobby, &[OWNER]).await.bookmark(), written);
}

#[tokio::test(flavor = "multi_thread")]
async fn answer_is_public_only_if_its_url_says_everything() {
    let chat = QueryTokens::start(node_program(), &["--allow-origin", "https://app.example"]).await;
    let (primary, replica) = (&chat.cluster.primary, &chat.cluster.replicas[0]);
    let token = chat.token(SQL, 5, 30);
    let token = ("token", &*token);
    let lobby = QueryTokens::room("lobby", &[token]);
    let first = get(replica, &lobby, &[]).await;
    for headers in [
        &[][..],
        &[("origin", "https://app.example")],
        &[("if-none-match", etag(&first))],
    ] {
        let reply = get(replica, &lobby, headers).await;
        assert_eq!(
            control(&reply),
            "public, max-age=5, stale-while-revalidate=30"
        );
        assert_eq!(reply.header("access-control-allow-origin"), Some("*"));
        assert_eq!(
            Vec::from_iter(reply.headers.get_all("vary")),
            ["accept-encoding"]
        );
    }
    for header in [
        OWNER,
        ("tidemark-values", "exact"),
        ("tidemark-on-miss", "stale"),
        ("tidemark-read", "linearizable"),
        ("x-d1-bookmark", "first-primary"),
    ] {
        assert_eq!(
            control(&get(replica, &lobby, &[header]).await),
            PRIVATE,
            "{header:?}"
        );
    }
    let guard = MessageCrc::of(&["GET", &lobby], std::iter::empty(), None).to_string();
    let api = primary.api().undescribed();
    let for_node = api
        .send(Method::GET, &lobby, &[("tidemark-guard", &guard)], "")
        .await;
    let for_node = for_node.expect("the node answers");
    assert_eq!((for_node.status, control(&for_node)), (200, "no-store"));

    let at = QueryTokens::room("lobby", &[token, ("at", &first.bookmark())]);
    assert_eq!(
        control(&get(replica, &at, &[]).await),
        "public, max-age=31536000, immutable"
    );
    chat.write("DELETE FROM messages").await;
    let never_asked = QueryTokens::room("hall", &[token, ("at", &first.bookmark())]);
    assert_eq!(get(primary, &never_asked, &[]).await.status, 410);

    let sql = "SELECT random()";
    let volatile = QueryTokens::path("chat", &[("sql", sql), ("token", &chat.token(sql, 5, 30))]);
    let volatile = get(replica, &volatile, &[]).await;
    assert_eq!((volatile.status, control(&volatile)), (200, "no-store"));

    // The replica has no copy of these two databases, so it forwards their reads.
    for (body, expected) in [
        (json!({ "name": "bound", "jurisdiction": "us" }), PRIVATE),
        (
            json!({ "name": "single", "read_replication": { "mode": "disabled" } }),
            "public, max-age=5, must-revalidate",
        ),
    ] {
        let uuid = chat.create(body).await;
        let claim = QueryClaim {
            max_age: 5,
            ..QueryClaim::new(uuid.parse().expect("a UUID"), "SELECT 1")
        };
        let token = chat.key.sign_query(&Claims::default(), &claim);
        let path = QueryTokens::path(&uuid, &[("sql", "SELECT 1"), ("token", &token)]);
        let reply = get(replica, &path, &[]).await;
        assert_eq!(control(&reply), expected, "{}", reply.text);
        assert_ne!(
            reply.header("tidemark-served-by"),
            first.header("tidemark-served-by")
        );
        assert_eq!(
            get(replica, &path, &[("if-none-match", etag(&reply))])
                .await
                .status,
            304
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn token_opens_its_query_until_it_is_revoked_and_is_never_logged() {
    let chat = QueryTokens::start(node_program(), &[]).await;
    let node = &chat.cluster.primary;
    chat.create(json!({ "name": "other" })).await;
    let mut create = Command::new(node_program());
    create.args([
        "token",
        "create",
        "--query",
        SQL,
        "--database",
        &chat.uuid,
        "--params",
        r#"["lobby"]"#,
    ]);
    create
        .args(["--max-age", "2h", "--expires", "1h", "--key"])
        .arg(chat.key_file());
    let created = program::run(&mut create, wait::SOON)
        .await
        .expect("run the program");
    let token = ("token", created.out.trim());
    let lobby = QueryTokens::room("lobby", &[token]);
    let first = get(node, &lobby, &[]).await;
    assert_eq!(rows(&first), &json!([["hello"]]));
    let max_age = control(&first)
        .split(['=', ','])
        .find_map(|part| part.parse::<u64>().ok());
    assert!(matches!(max_age, Some(1..=3600)), "{max_age:?}");

    let wide = chat.key.sign(&Claims::default());
    for (path, status) in [
        (QueryTokens::room("staff", &[token]), 403),
        (QueryTokens::path("chat", &[("sql", SQL), token]), 403),
        (lobby.replacen("text", "room", 1), 403),
        (
            QueryTokens::room("lobby", &[("token", QueryTokens::TOKEN)]),
            401,
        ),
        (QueryTokens::room("lobby", &[("token", &wide)]), 401),
    ] {
        assert_eq!(get(node, &path, &[]).await.status, status, "{path}");
    }
    let exists = get(node, &lobby.replace("/chat/", "/other/"), &[]).await;
    let missing = get(node, &lobby.replace("/chat/", "/missing/"), &[]).await;
    assert_eq!((exists.status, exists.text), (403, missing.text));

    let poll = QueryTokens::room("lobby", &[token, ("unless", etag(&first))]);
    let (polled, ()) = tokio::join!(get(node, &poll, &[]), async {
        until_a_request_waits(node).await;
        let revoked = node
            .command(
                &node.data(),
                &["token", "revoke", token.1, "--token", QueryTokens::TOKEN],
            )
            .await;
        assert!(revoked.status.success(), "{revoked:?}");
        chat.write("INSERT INTO messages VALUES ('lobby', 'secret')")
            .await;
    });
    assert_eq!(
        (polled.status, polled.error().1),
        (401, "The token was revoked")
    );

    let audit = wait::soon("the audit trail has the revocation", async || {
        Some(get(node, "/tidemark/v1/audit", &[OWNER]).await.text)
            .filter(|it| it.contains("revoke"))
    });
    for text in [audit.await, node.log()] {
        assert!(text.contains("The token fixes params[0]"), "{text}");
        for secret in [token.1, &wide, QueryTokens::TOKEN] {
            assert!(!text.contains(&secret[secret.len() - 16..]), "{text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_poll_ends_with_a_change_its_deadline_or_its_node() {
    let mut chat = QueryTokens::start(node_program(), &["--requests", "2"]).await;
    let replica = &chat.cluster.replicas[0];
    let token = chat.token(SQL, 5, 30);
    let poll =
        |reply: &Reply| QueryTokens::room("lobby", &[("token", &token), ("unless", etag(reply))]);
    let lobby = QueryTokens::room("lobby", &[]);
    let first = get(replica, &lobby, &[OWNER]).await;
    let path = poll(&first);
    let same = get(replica, &path, &[("tidemark-deadline", "500ms")]).await;
    assert_eq!(etag(&same), etag(&first));

    let (changed, ()) = tokio::join!(get(replica, &path, &[]), async {
        until_a_request_waits(replica).await;
        // Long polls may use only half of the request slots.
        assert_eq!(get(replica, &path, &[]).await.status, 429);
        assert_eq!(get(replica, &lobby, &[OWNER]).await.status, 200);
        chat.write("INSERT INTO messages VALUES ('hall', 'other')")
            .await;
        chat.write("UPDATE messages SET text = 'new'").await;
    });
    assert_eq!(rows(&changed), &json!([["new"]]));
    assert_eq!(control(&changed), "public, max-age=1, must-revalidate");

    let (api, path) = (replica.api(), poll(&changed));
    let (ended, ()) = tokio::join!(api.get(&path), async {
        until_a_request_waits(&chat.cluster.replicas[0]).await;
        chat.cluster.replicas[0].stop().await;
    });
    assert_eq!(ended.expect("the node answers").status, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_poll_follows_a_move_and_reads_fetch_a_copy_on_demand() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    cells.add_replica("APAC", 0, &["--copies", "asked"]).await;
    cells.create("shop", 0).await;
    let home = cells.api(0).await;
    home.allow_stale_reads("shop").await;
    let (source, replica) = (&cells.voters[0][0], &cells.replicas[0]);
    source
        .api()
        .query("shop", "CREATE TABLE polled (v)")
        .ok()
        .await;
    let sql = ("sql", "SELECT v FROM polled");
    let path = QueryTokens::path("shop", &[sql]);
    let first = get(&cells.voters[1][0], &path, &[]).await;
    let poll = QueryTokens::path("shop", &[sql, ("unless", etag(&first))]);
    let (changed, ()) = tokio::join!(get(source, &poll, &[]), async {
        until_a_request_waits(source).await;
        cells.move_to("shop", 1).await;
        source
            .api()
            .query("shop", "INSERT INTO polled VALUES (1)")
            .ok()
            .await;
    });
    assert_eq!(rows(&changed), &json!([[1]]));
    wait::soon("the replica answers by itself", async || {
        let reply = get(replica, &path, &[]).await;
        assert_eq!(etag(&reply), etag(&changed));
        (reply.header("tidemark-served-by") != changed.header("tidemark-served-by")).then_some(())
    })
    .await;
}
