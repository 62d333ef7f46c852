//! Managing databases, and reading the status of nodes.

use std::time::Duration;

use tidemark_client::{
    Client, Error, ExportFrom, ExportRequest, JobStatus, NewDatabase, NodeError, RequestId, Role,
};

use crate::mock_server::{MockServer, Reply};

fn page(names: &[&str], total: Option<u64>) -> Reply {
    let databases: Vec<String> = names
        .iter()
        .map(|name| format!(r#"{{"uuid":"u-{name}","name":"{name}","version":"production"}}"#))
        .collect();
    let info = total.map_or("null".to_owned(), |total| {
        format!(r#"{{"page":1,"per_page":100,"count":1,"total_count":{total}}}"#)
    });
    Reply::foreign(
        200,
        &format!(
            r#"{{"result":[{}],"result_info":{info},"success":true,"errors":[],"messages":[]}}"#,
            databases.join(",")
        ),
    )
}

async fn listed(script: Vec<Reply>) -> (Vec<String>, usize) {
    let server = MockServer::start(script).await;
    let databases = server.client().list_databases().await.unwrap();
    (
        databases
            .into_iter()
            .map(|database| database.name)
            .collect(),
        server.requests().len(),
    )
}

#[tokio::test]
async fn list_follows_the_pages_to_their_end() {
    let script = vec![page(&["a", "b"], Some(3)), page(&["c"], Some(3))];
    assert_eq!(
        listed(script).await,
        (vec!["a".into(), "b".into(), "c".into()], 2)
    );
    let script = vec![page(&["a"], None), page(&[], None)];
    assert_eq!(listed(script).await, (vec!["a".into()], 2));
}

#[tokio::test]
async fn list_stops_at_a_server_that_repeats_its_only_page() {
    let script = vec![page(&["a"], None), page(&["a"], None)];
    assert_eq!(listed(script).await, (vec!["a".into()], 2));
}

#[tokio::test]
async fn create_and_delete_carry_a_request_id() {
    let created = r#"{"result":{"uuid":"u-1","name":"shop","jurisdiction":null},"success":true}"#;
    let deleted = r#"{"result":null,"success":true,"errors":[],"messages":[]}"#;
    let server =
        MockServer::start([Reply::foreign(200, created), Reply::foreign(200, deleted)]).await;
    let client = server.client();
    let shop = NewDatabase::named("shop")
        .location_hint("weur")
        .replicated(true);
    assert_eq!(client.create_database(shop).await.unwrap().uuid, "u-1");
    client.delete_database("shop").await.unwrap();

    let asked = server.requests();
    assert_eq!(
        asked[0].body,
        r#"{"name":"shop","primary_location_hint":"weur","read_replication":{"mode":"auto"}}"#
    );
    assert_eq!(asked[1].method, "DELETE");
    assert_eq!(
        asked[1].uri.path(),
        "/client/v4/accounts/tidemark/d1/database/shop"
    );
    assert!(
        asked
            .iter()
            .all(|asked| asked.header("tidemark-request-id").is_some())
    );
}

#[tokio::test]
async fn branch_names_its_moment_as_the_node_reads_it() {
    let created = r#"{"result":{"uuid":"u-2","name":"copy"},"success":true}"#;
    let mark = "00000001-00000000-00000007-000000000000000000000000deadbeef";
    let bookmark = format!(r#","bookmark":"{mark}""#);
    let timestamp = r#","timestamp":"2026-12-17T23:49:31.000Z""#;
    let moments = [
        ("", None),
        (&bookmark, Some(mark)),
        (timestamp, Some("2026-12-17T23:49:31Z")),
    ];
    for (said, at) in moments {
        let server = MockServer::start([Reply::foreign(200, created)]).await;
        let at = at.map(|text| text.parse().unwrap());
        let made = server.client().branch_database("shop", "copy", at).await;
        assert_eq!(made.unwrap().uuid, "u-2");
        let asked = server.requests();
        assert!(asked[0].uri.path().ends_with("/d1/database/shop/branch"));
        assert_eq!(asked[0].body, format!(r#"{{"name":"copy"{said}}}"#));
    }
}

/// A gigabyte takes longer than the ten seconds that suit a query.
#[tokio::test]
async fn branch_and_preview_have_time_for_a_large_database() {
    let created = r#"{"result":{"uuid":"u-2","name":"copy"},"success":true}"#;
    let same = r#"{"result":{"differences":[]},"success":true}"#;
    let server = MockServer::start([Reply::foreign(200, created), Reply::foreign(200, same)]).await;
    let client = server.client();
    client.branch_database("shop", "copy", None).await.unwrap();
    let then = "2026-12-17T23:49:31Z".parse().unwrap();
    client.preview_restore("shop", then).await.unwrap();
    for asked in &server.requests()[..2] {
        assert_eq!(asked.header("tidemark-deadline"), None, "{}", asked.uri);
    }
}

/// A database of the same name may have been created meanwhile. Only the request id keeps the retry from deleting that one.
#[tokio::test]
async fn delete_is_tried_again_under_its_id_and_its_repeated_success_is_one() {
    let deleted = r#"{"result":null,"success":true,"errors":[],"messages":[]}"#;
    let repeated = Reply::foreign(200, deleted).with("tidemark-repeated", "true");
    let unknown = Reply::failure(424, "unknown", 7904, "lost contact");
    let server = MockServer::start([Reply::Disconnect, unknown, repeated]).await;
    server.client().delete_database("shop").await.unwrap();
    let ids: Vec<_> = server
        .requests()
        .iter()
        .map(|asked| asked.header("tidemark-request-id").unwrap().to_owned())
        .collect();
    assert_eq!(ids.len(), 3);
    assert!(ids.iter().all(|id| *id == ids[0]), "ids differ: {ids:?}");
}

/// A missing database does not prove that the first try succeeded: another client may have deleted it.
#[tokio::test]
async fn delete_in_doubt_that_then_finds_no_database_stays_unknown() {
    let gone = Reply::failure(404, "no_database", 7404, "no such database");
    let server = MockServer::start([Reply::Disconnect, gone]).await;
    let error = server.client().delete_database("shop").await.unwrap_err();
    assert!(matches!(error, Error::Unknown { .. }), "{error:?}");
}

#[tokio::test]
async fn status_and_verification_are_read() {
    let uuid = "0b6e8d2a-63f1-4e2a-9c1d-2f1f5a1b7c11";
    let position = r#"{"epoch":1,"seq":5,"checksum":18446744073709551615}"#;
    let status = format!(
        r#"{{"result":{{"node":7,"role":"replica","region":"WEUR","leading":false,"term":3,
        "primary_url":"http://p:1","databases":[{{"uuid":"{uuid}","name":"shop",
        "position":{position},"damaged":null}}],"replicas":[]}},"success":true}}"#
    );
    let verification = format!(
        r#"{{"result":{{"position":{position},"computed":18446744073709551615,"pages":2,
        "intact":true}},"success":true}}"#
    );
    let server = MockServer::start([
        Reply::foreign(200, &status),
        Reply::foreign(200, &verification),
    ])
    .await;
    let client = server.client();
    let status = client.node_status().await.unwrap();
    assert_eq!(status.role, Role::Replica);
    assert_eq!(status.databases[0].name, "shop");
    let verification = client.verify_database("shop").await.unwrap();
    assert!(verification.intact);
    assert_eq!(verification.position, status.databases[0].position);
    assert_eq!(
        server.requests()[1].uri.path(),
        "/tidemark/v1/databases/shop/verify"
    );
}

#[tokio::test]
async fn node_client_sends_a_request_once_and_returns_the_rejection() {
    let no_leader = Reply::failure(503, "unavailable", 7903, "no leader");
    let active = Reply::foreign(200, r#"{"result":{"status":"active"}}"#);
    let server = MockServer::start([no_leader, active]).await;
    let builder = Client::builder(server.url()).token("secret");
    let node = builder.build_for_node(Duration::from_secs(10)).unwrap();
    let id = RequestId::from_bytes([1; 16]);
    let poll = || {
        node.export(
            "shop",
            ExportRequest::Poll(Some("b")),
            ExportFrom::OwnCopy,
            id,
        )
    };

    let Err(NodeError::Rejected(answer)) = poll().await else {
        panic!("expected a rejection");
    };
    assert!(answer.is_temporary());
    assert_eq!(answer.to_string(), "no leader");
    assert_eq!(poll().await.unwrap().status, Some(JobStatus::Active));
    let [_, sent] = &server.requests()[..] else {
        panic!("expected two requests");
    };
    assert_eq!(
        sent.body,
        r#"{"current_bookmark":"b","output_format":"polling"}"#
    );
    assert_eq!(sent.header("authorization"), Some("Bearer secret"));
    assert_eq!(sent.header("x-d1-bookmark"), Some("first-unconstrained"));
}
