//! What belongs to one token stays out of the reach of another: deleted content, and open transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_protocol::Right::{self, Administer, Read, Schema, Write};
use tidemark_tests::{Api, Claims, Cluster, Place, Reply, SigningKey, wait};

use crate::node_program;

const ROOT: &str = "token-of-the-file";

/// A leader and a replica that have the database `pay`, and the key of their tokens.
struct Secured {
    cluster: Cluster,
    key: SigningKey,
    uuid: String,
    _keys: tempfile::NamedTempFile,
}

impl Secured {
    async fn start() -> Self {
        Self::with_replica(Place::near("WEUR")).await
    }

    async fn with_replica(place: Place) -> Self {
        let key = SigningKey::generate();
        let keys = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&keys, key.public_pem()).expect("write the key");
        let path = keys.path().display().to_string();
        let words = ["--token-key-file", &path, "--token", ROOT];
        let cluster = Cluster::with_flags(node_program(), &[place], &words).await;
        let api = cluster.primary.api();
        let made = post(&api, ROOT, &Api::path(""), &json!({ "name": "pay" })).await;
        let filled = sql(&api, "pay", "CREATE TABLE t (v); INSERT INTO t VALUES (0)").await;
        assert_eq!(filled.status, 200, "{}", filled.text);
        Self {
            cluster,
            key,
            uuid: uuid(&made),
            _keys: keys,
        }
    }

    fn token(&self, name: Option<&str>, id: &str, rights: &[(Right, &str)]) -> String {
        let rights = rights.iter().map(|&(right, on)| (right, vec![on.into()]));
        self.key.sign(&Claims {
            sub: name.map(str::to_owned),
            jti: Some(id.to_owned()),
            tidemark: Some(rights.collect::<BTreeMap<_, _>>()),
            ..Claims::default()
        })
    }
}

async fn send(api: &Api, method: Method, token: &str, path: &str, body: String) -> Reply {
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", bearer.as_str())];
    let sent = api.send(method, path, &headers, body).await;
    sent.expect("the node answers")
}

async fn post(api: &Api, token: &str, path: &str, body: &Value) -> Reply {
    send(api, Method::POST, token, path, body.to_string()).await
}

async fn sql(api: &Api, database: &str, sql: &str) -> Reply {
    let path = Api::path(&format!("{database}/query"));
    post(api, ROOT, &path, &json!({ "sql": sql })).await
}

#[track_caller]
fn uuid(made: &Reply) -> String {
    assert_eq!(made.status, 200, "{}", made.text);
    let uuid = made.json["result"]["uuid"].as_str();
    uuid.expect("a UUID").to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn token_without_history_gets_no_value_that_was_removed() {
    let secured = Secured::start().await;
    let leader = secured.cluster.primary.api();
    let before = sql(&leader, "pay", "UPDATE t SET v = 'secret'").await;
    let at = format!("at={}", before.bookmark());
    sql(&leader, "pay", "UPDATE t SET v = 'removed'").await;
    let claims = Claims {
        tidemark: Some([(Read, vec!["pay".to_owned()])].into()),
        ..Claims::default()
    };
    let token = secured.key.sign_with(&claims, &[("history", false.into())]);
    let ask = async |api: &Api, token: &str, route: &str, read: &str, body: Value| {
        let bearer = format!("Bearer {token}");
        let headers = [("authorization", &*bearer), ("tidemark-read", read)];
        let path = Api::path(&format!("pay/{route}"));
        let sent = api.send(Method::POST, &path, &headers, body.to_string());
        sent.await.expect("the node answers")
    };
    let (select, now) = (json!({ "sql": "SELECT v FROM t" }), "linearizable");
    for api in [&leader, &secured.cluster.replicas[0].api()] {
        let present = ask(api, &token, "query", now, select.clone()).await;
        assert_eq!(present.rows()[0]["v"], "removed", "{}", present.text);
        let past = ask(api, &token, "query", &at, select.clone()).await;
        assert_eq!(past.status, 403, "{}", past.text);
    }

    // A token without the history right cannot get the link to another token's export of a past state.
    let begin = json!({ "output_format": "polling" });
    let mut export = ask(&leader, ROOT, "export", &at, begin).await;
    let job = &export.json["result"]["at_bookmark"];
    let poll = json!({ "output_format": "polling", "current_bookmark": job });
    while export.json["result"]["status"] == "active" {
        export = ask(&leader, ROOT, "export", now, poll.clone()).await;
    }
    assert!(export.text.contains("signed_url"), "{}", export.text);
    let polled = ask(&leader, &token, "export", now, poll).await;
    assert_eq!(polled.status, 403, "{}", polled.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn undeleting_under_a_new_name_needs_the_right_to_read() {
    let secured = Secured::start().await;
    let leader = secured.cluster.primary.api();
    let replica = secured.cluster.replicas[0].api();
    let token = |rights| secured.token(None, "1", rights);
    let operator = token(&[(Administer, "*")]);
    let previewer = token(&[(Administer, "*"), (Schema, "preview-*")]);
    let reader = token(&[(Administer, "*"), (Read, "pay")]);
    let mut current = secured.uuid.clone();
    for (api, allowed, body) in [
        (&leader, &operator, json!({})),
        (&replica, &operator, json!({ "new_name": "pay" })),
        (&replica, &reader, json!({ "new_name": "preview-1" })),
    ] {
        let path = Api::path(&current);
        let deleted = send(&leader, Method::DELETE, &operator, &path, String::new()).await;
        assert_eq!(deleted.status, 200, "{}", deleted.text);
        let path = format!("{path}/undelete");
        let renamed = json!({ "new_name": "preview-1" });
        let by_uuid = token_by_uuid(&secured, &current);
        for (token, words) in [
            (&operator, "'read' for the deleted database"),
            (&previewer, "'read' for the deleted database"),
            (&by_uuid, "'administer'"),
        ] {
            let refused = post(api, token, &path, &renamed).await;
            assert_eq!(refused.status, 403, "{}", refused.text);
            assert!(refused.text.contains(words), "{}", refused.text);
        }
        current = uuid(&post(api, allowed, &path, &body).await);
        let rows = sql(&leader, &current, "SELECT v FROM t").await;
        assert_eq!(rows.rows()[0]["v"], 0, "{}", rows.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_database_is_found_by_name_only_by_its_administrators() {
    let secured = Secured::start().await;
    let api = secured.cluster.replicas[0].api();
    let token = |rights| secured.token(None, "1", rights);
    let owner = token(&[(Administer, "*"), (Schema, "preview-*")]);
    // The name's next owner must not get the rows of its last one.
    let other = token(&[(Administer, "pay"), (Schema, "pay")]);
    let listed = async |token: &str| {
        let path = Api::path("") + "?deleted=true";
        let list = send(&api, Method::GET, token, &path, String::new()).await;
        list.json["result"].as_array().expect("a list").len()
    };
    send(&api, Method::DELETE, ROOT, &Api::path("pay"), String::new()).await;
    assert_eq!((listed(&owner).await, listed(&other).await), (1, 0));
    for name in ["pay", &secured.uuid, "never-there"] {
        let path = Api::path(&format!("{name}/undelete"));
        let refused = post(&api, &other, &path, &json!({})).await;
        assert_eq!(refused.status, 403, "{name}: {}", refused.text);
    }
    let (path, renamed) = (Api::path("pay/undelete"), json!({"new_name": "preview-1"}));
    assert_eq!(post(&api, &owner, &path, &renamed).await.status, 403);

    // A retry gets the answer of the first try.
    let (bearer, id) = (format!("Bearer {owner}"), uuid::Uuid::new_v4().to_string());
    let headers = [("authorization", &*bearer), ("tidemark-request-id", &*id)];
    let undelete = async || {
        let sent = api.send(Method::POST, &path, &headers, String::new()).await;
        uuid(&sent.expect("the node answers"))
    };
    assert_eq!(undelete().await, undelete().await);
    assert_eq!(sql(&api, "pay", "SELECT v FROM t").await.rows()[0]["v"], 0);
    assert_eq!(listed(ROOT).await, 0);
}

/// Returns a token that may do everything with one database, but may not make another.
fn token_by_uuid(secured: &Secured, uuid: &str) -> String {
    secured.token(None, "2", &[(Administer, uuid), (Schema, uuid)])
}

/// Sends one request of a stream. Returns its result and the next baton.
async fn step(api: &Api, token: &str, baton: &Value, request: Value) -> (Value, Value) {
    let body = json!({ "baton": baton, "requests": [request] });
    let mut reply = post(api, token, "/db/pay/v3/pipeline", &body).await;
    assert_eq!(reply.status, 200, "{}", reply.text);
    (reply.json["results"][0].take(), reply.json["baton"].take())
}

fn execute(sql: &str) -> Value {
    json!({ "type": "execute", "stmt": { "sql": sql } })
}

#[tokio::test(flavor = "multi_thread")]
async fn open_transaction_obeys_only_its_own_token_and_its_renewal() {
    let secured = Secured::start().await;
    let leader = secured.cluster.primary.api();
    let replica = secured.cluster.replicas[0].api();
    let owner = secured.token(Some("till"), "1", &[(Write, "pay")]);
    let renewed = secured.token(Some("till"), "2", &[(Write, "pay")]);
    let others = [
        secured.token(Some("till"), "3", &[(Read, "pay")]),
        secured.token(Some("shop"), "4", &[(Schema, "pay")]),
        secured.token(None, "1", &[(Write, "pay")]),
        ROOT.to_owned(),
    ];
    let rounds = [(&leader, "BEGIN IMMEDIATE"), (&replica, "BEGIN")];
    for (committed, (api, begin)) in rounds.into_iter().enumerate() {
        let (_, baton) = step(api, &owner, &Value::Null, execute(begin)).await;
        let (_, baton) = step(api, &owner, &baton, execute("UPDATE t SET v = v + 1")).await;
        for other in &others {
            for text in ["SELECT v FROM t", "DELETE FROM t", "COMMIT"] {
                let (result, _) = step(api, other, &baton, execute(text)).await;
                let message = result["error"]["message"].as_str().unwrap_or_default();
                assert!(message.contains("another token"), "{text}: {result}");
            }
            // These end the other token's own view of the stream, and nothing else.
            step(api, other, &baton, execute("ROLLBACK")).await;
            step(api, other, &baton, json!({ "type": "close" })).await;
        }
        let before = sql(&leader, "pay", "SELECT v FROM t").await;
        assert_eq!(before.rows()[0]["v"], committed, "{}", before.text);
        let (result, _) = step(api, &renewed, &baton, execute("COMMIT")).await;
        assert_eq!(result["type"], "ok", "{result}");
        let after = sql(&leader, "pay", "SELECT v FROM t").await;
        assert_eq!(after.rows()[0]["v"], committed + 1, "{}", after.text);
    }
}

/// The write may overtake the change of the catalogue on the stream, or be applied first.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_resumes_shows_no_later_row_to_a_token_that_was_shut_out() {
    let secured = Secured::start().await;
    let (leader, node) = (secured.cluster.primary.api(), &secured.cluster.replicas[0]);
    let replica = node.api();
    for round in 0..8 {
        let (id, is_revoked) = (format!("token-{round}"), round % 2 == 0);
        let bearer = format!("Bearer {}", secured.token(None, &id, &[(Read, "pay")]));
        let read = async |bookmark: &str| {
            let headers = [("authorization", &*bearer), ("x-d1-bookmark", bookmark)];
            let body = json!({ "sql": "SELECT v FROM t" }).to_string();
            let path = Api::path("pay/query");
            let sent = replica.send(Method::POST, &path, &headers, body).await;
            sent.expect("the node answers")
        };
        let set_access = async |access: &str| {
            let body = json!({ "access": access }).to_string();
            send(&leader, Method::PATCH, ROOT, &Api::path("pay"), body).await
        };
        set_access("full").await;
        let first = sql(&leader, "pay", "UPDATE t SET v = v + 1").await;
        wait::soon("the replica answers", async || {
            (read(&first.bookmark().to_string()).await.status == 200).then_some(())
        })
        .await;
        node.freeze();
        let shut_out = match is_revoked {
            true => {
                post(
                    &leader,
                    ROOT,
                    "/tidemark/v1/tokens/revoked",
                    &json!({ "id": id }),
                )
                .await
            }
            false => set_access("none").await,
        };
        assert_eq!(shut_out.status, 200, "{}", shut_out.text);
        let later = sql(&leader, "pay", "UPDATE t SET v = v + 1").await;
        let later = later.bookmark().to_string();
        let (reply, ()) = tokio::join!(read(&later), async { node.thaw() });
        let status = if is_revoked { 401 } else { 403 };
        assert_eq!(reply.status, status, "{id}: {}", reply.text);
    }
}

/// The reads reach the replica before the revocation and the suspension do, and wait there for a later write.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_waits_gets_no_row_from_after_its_token_was_shut_out() {
    let delay = Duration::from_millis(600);
    let secured = Secured::with_replica(Place::at("WEUR", delay)).await;
    let (leader, replica) = (
        secured.cluster.primary.api(),
        secured.cluster.replicas[0].api(),
    );
    for (id, method, path, body, status) in [
        (
            "revoked",
            Method::POST,
            "/tidemark/v1/tokens/revoked",
            json!({ "id": "revoked" }),
            401,
        ),
        (
            "suspended",
            Method::PATCH,
            &Api::path("pay"),
            json!({ "access": "none" }),
            403,
        ),
    ] {
        let bearer = format!("Bearer {}", secured.token(None, id, &[(Read, "pay")]));
        let read = async |method, path: &str, bookmark: &str| {
            let headers = [
                ("authorization", &*bearer),
                ("x-d1-bookmark", bookmark),
                ("tidemark-on-miss", "error"),
            ];
            let body = json!({ "sql": "SELECT v FROM t" }).to_string();
            replica
                .send(method, path, &headers, body)
                .await
                .expect("the node answers")
        };
        let (query, get) = (
            Api::path("pay/query"),
            "/tidemark/v1/databases/pay/query?sql=SELECT+v+FROM+t",
        );
        let first = sql(&leader, "pay", "UPDATE t SET v = v + 1")
            .await
            .bookmark()
            .to_string();
        wait::soon("the replica answers", async || {
            (read(Method::POST, &query, &first).await.status == 200).then_some(())
        })
        .await;
        assert_eq!(
            send(&leader, method, ROOT, path, body.to_string())
                .await
                .status,
            200
        );
        let later = sql(&leader, "pay", "UPDATE t SET v = v + 1")
            .await
            .bookmark()
            .to_string();
        let replies = tokio::join!(
            read(Method::POST, &query, &later),
            read(Method::GET, get, &later)
        );
        for reply in <[Reply; 2]>::from(replies) {
            assert_eq!(reply.status, status, "{id}: {}", reply.text);
        }
    }
}
