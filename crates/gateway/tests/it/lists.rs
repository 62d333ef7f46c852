//! The status and the list of databases, at a node that has more databases than the gateway asks for at once.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tidemark_gateway::{Claims, SigningKey};
use tidemark_protocol::Right;
use tidemark_test_gateway::server::DATABASES;

use crate::Server;
use crate::rights::server;

const STATUS: &str = "/tidemark/v1/status";

fn names(list: &Value) -> Vec<String> {
    let all = list.as_array().unwrap().iter();
    all.map(|it| it["name"].as_str().unwrap().to_owned())
        .collect()
}

fn reader_of(key: &SigningKey, databases: &str) -> String {
    let claims = Claims {
        tidemark: Some(BTreeMap::from([(Right::Read, vec![databases.to_owned()])])),
        ..Claims::default()
    };
    format!("Bearer {}", key.sign(&claims))
}

#[tokio::test]
async fn status_has_all_databases_without_a_limit_and_the_same_in_pages() {
    let server = Server::leading().await;
    server.node.add_databases(20_000);
    let mut whole = server.get(STATUS).await.result();
    let all = names(&whole["databases"].take());
    assert_eq!(all.len(), 20_001);

    let (mut paged, mut query) = (Vec::new(), "?limit=10000".to_owned());
    loop {
        let page = server.get(&format!("{STATUS}{query}")).await.result();
        paged.extend(names(&page["databases"]));
        let Some(next) = page["next"].as_str() else {
            break;
        };
        query = format!("?limit=10000&after={next}");
    }
    assert_eq!(paged, all);
    whole["databases"] = json!([]);
    assert_eq!(
        server.get(&format!("{STATUS}?limit=0")).await.result(),
        whole
    );
    for (query, expected) in [
        (
            "limit=10001",
            "limit => '10001' is not a number from 0 to 10000",
        ),
        (
            "after=shop",
            "after => 'shop' is not the `next` of an earlier page",
        ),
    ] {
        let got = server.get(&format!("{STATUS}?{query}")).await;
        assert_eq!(
            got.failure(400, 7400, "bad_request"),
            format!("Invalid property: {expected}")
        );
    }
}

#[tokio::test]
async fn pages_have_and_name_only_the_databases_of_their_token() {
    let key = SigningKey::generate();
    let server = server(&key).await;
    server.node.add_databases(100);
    let token = reader_of(&key, "tenant-005*");
    let get = async |path: String| {
        server
            .get(&path)
            .header("authorization", &token)
            .await
            .result()
    };
    let first = get(format!("{STATUS}?limit=5")).await;
    assert_eq!(first["next"], first["databases"][4]["uuid"]);
    let second = get(format!(
        "{STATUS}?limit=5&after={}",
        first["next"].as_str().unwrap()
    ))
    .await;
    assert_eq!(second.get("next"), None);
    let expected = Vec::from_iter((50..60).map(|n| format!("tenant-00{n}")));
    assert_eq!(
        [names(&first["databases"]), names(&second["databases"])].concat(),
        expected
    );
}

#[tokio::test]
async fn list_of_a_limited_token_spans_the_pieces() {
    let key = SigningKey::generate();
    let server = server(&key).await;
    // The node has `shop` too, so the second piece begins with the last tenant.
    server.node.add_databases(10_000);
    let page = server.get(&format!("{DATABASES}?per_page=4&page=3"));
    let page = page
        .header("authorization", &reader_of(&key, "tenant-999*"))
        .await;
    assert_eq!(names(&page.result()), ["tenant-9998", "tenant-9999"]);
    assert_eq!(page.json()["result_info"]["total_count"], 10);
}
