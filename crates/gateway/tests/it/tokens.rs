//! Signed tokens as other issuers write them.

use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use tidemark_gateway::{GatewayConfig, TokenKeys};
use tidemark_test_gateway::double::Double;
use tidemark_test_gateway::server::TestRequest;

use crate::Server;

fn key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap()
}

async fn start(audiences: &[&str]) -> Server {
    let public = BASE64_URL_SAFE_NO_PAD.encode(key().public_key());
    let change = |config: &mut GatewayConfig| {
        let keys = TokenKeys::parse(Path::new("key"), &public).unwrap();
        config.keyring.set_keys(keys);
        let audiences = audiences.iter().map(|&name| name.to_owned());
        config.keyring.set_audiences(audiences.collect());
    };
    Server::leading_with(change).await
}

fn query(server: &Server, claims: &str) -> TestRequest {
    query_as(server, "EdDSA", claims)
}

fn query_as(server: &Server, algorithm: &str, claims: &str) -> TestRequest {
    let head = format!(r#"{{"alg":"{algorithm}"}}"#);
    let parts = [&head, claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part));
    let signed = parts.join(".");
    let signature = BASE64_URL_SAFE_NO_PAD.encode(key().sign(signed.as_bytes()));
    let ask = server.query(r#"{"sql":"x"}"#);
    ask.header("authorization", &format!("Bearer {signed}.{signature}"))
}

/// Checks that a token is accepted, or refused with the message `refusal`.
async fn check(server: &Server, claims: &str, refusal: Option<&str>) {
    let got = query(server, claims).await;
    let status = if refusal.is_some() { 401 } else { 200 };
    assert_eq!(got.status, status, "{claims}: {}", got.text());
    let words = refusal.unwrap_or_default();
    assert!(got.text().contains(words), "{claims}: {}", got.text());
}

#[tokio::test]
async fn token_with_an_audience_must_name_one_that_the_node_accepts() {
    let refused = Some("--token-audience");
    let server = start(&[]).await;
    check(&server, "{}", None).await;
    check(&server, r#"{"aud":"db"}"#, refused).await;
    let server = start(&["db", "sql"]).await;
    for (claims, refusal) in [
        ("{}", None),
        (r#"{"aud":"db"}"#, None),
        (r#"{"aud":["app","sql"]}"#, None),
        (r#"{"aud":"app"}"#, refused),
        (r#"{"aud":"DB"}"#, refused),
        (r#"{"aud":["app"],"tidemark":{"read":["*"]}}"#, refused),
        (r#"{"aud":[]}"#, refused),
        (r#"{"aud":7}"#, Some("Authentication error")),
    ] {
        check(&server, claims, refusal).await;
    }
}

/// The server's clock stands at 1767227400.
#[tokio::test]
async fn times_may_have_a_fraction_and_any_size() {
    let server = start(&[]).await;
    for (claims, refusal) in [
        (
            r#"{"iat":1767227399.5,"nbf":1767227399.5,"exp":1767227400.5}"#,
            None,
        ),
        (r#"{"nbf":-1,"exp":1e300}"#, None),
        (
            r#"{"exp":1767227399.5}"#,
            Some("expired at 2026-01-01T00:29:59.5Z"),
        ),
        (
            r#"{"exp":1767227400}"#,
            Some("expired at 2026-01-01T00:30:00Z"),
        ),
        (r#"{"exp":-1}"#, Some("expired")),
        (r#"{"nbf":1767227400.5}"#, Some("not valid before")),
        (r#"{"nbf":1767227400000}"#, Some("not valid before")),
    ] {
        check(&server, claims, refusal).await;
    }
}

#[tokio::test]
async fn token_that_cannot_write_does_not_ask_for_a_remembered_answer() {
    let server = start(&[]).await;
    for claims in [r#"{"a":"ro"}"#, r#"{"a":"rw"}"#] {
        let id = "0190a000-0000-7000-8000-000000000001";
        let ask = query(&server, claims).header("tidemark-request-id", id);
        ask.await.result();
    }
    let executed = server.node.executed();
    let named: Vec<_> = executed
        .iter()
        .map(|ran| ran.call.request.is_some())
        .collect();
    assert_eq!(named, [false, true]);
}

#[tokio::test]
async fn both_names_of_the_algorithm_pass_and_another_is_named() {
    let server = start(&[]).await;
    assert_eq!(query_as(&server, "Ed25519", "{}").await.status, 200);
    for other in ["RS256", "HS256", "Ed448", "none"] {
        let got = query_as(&server, other, "{}").await;
        assert_eq!(got.status, 401);
        let text = got.text();
        assert!(text.contains(other) && text.contains("Ed25519"), "{text}");
    }
}

#[tokio::test]
async fn token_whose_rules_for_tables_cannot_be_enforced_is_refused() {
    let server = start(&[]).await;
    let refused = Some("single tables");
    for (claims, refusal) in [
        (r#"{"perm":[{"t":null,"a":["data_read"]}]}"#, None),
        (
            r#"{"perm":[{"t":null,"a":["data_read","data_copy"]}]}"#,
            refused,
        ),
        (
            r#"{"perm":[{"t":["a"],"a":["data_read"],"rows":"own"}]}"#,
            refused,
        ),
        (
            r#"{"tidemark":{"administer":["a"],"tables":{"b":[{"t":["c"],"a":["data_read"]}]}}}"#,
            refused,
        ),
        (r#"{"p":{"rw":{"ns":["shop"]}},"perm":[]}"#, refused),
        (r#"{"id":"shop","permissions":["all:data_read"]}"#, refused),
        (r#"{"id":"shop","permissions":["read:invoices"]}"#, None),
        (
            r#"{"permissions":["read:invoices"]}"#,
            Some("meant as a limit"),
        ),
        (r#"{"a":"rw","perm":null}"#, Some("perm is null")),
        (
            r#"{"perm":["x"],"tidemark":{"read":["*"]}}"#,
            Some("beside tidemark"),
        ),
    ] {
        check(&server, claims, refusal).await;
    }
}

/// The leader may judge the token otherwise, as when the replica has not yet seen the end of a suspension.
#[tokio::test]
async fn request_that_a_replica_refuses_does_not_reach_the_leader() {
    let (leader, public) = (
        Server::leading().await,
        BASE64_URL_SAFE_NO_PAD.encode(key().public_key()),
    );
    let keys = TokenKeys::parse(Path::new("key"), &public).unwrap();
    let node = Double::following(&leader.base);
    let replica = Server::start_with(node, |config| config.keyring.set_keys(keys)).await;
    let got = query(&replica, r#"{"tidemark":{"write":["other"]}}"#).await;
    assert_eq!(got.status, 403, "{}", got.text());
    assert!(leader.node.executed().is_empty());
}
