//! Whatever goes wrong, the client gets D1's envelope: its SDKs parse nothing else.

use reqwest::Method;
use tidemark_gateway::GatewayConfig;
use tidemark_test_gateway::double::KNOWN;
use tidemark_test_gateway::server::DATABASES;

use crate::Server;

const SELECT: &str = r#"{"sql":"select 1"}"#;

fn with_tokens(config: &mut GatewayConfig) {
    config
        .keyring
        .set_tokens(vec!["first-secret".to_owned(), "second".to_owned()]);
}

#[tokio::test]
async fn path_that_leads_nowhere_is_7000() {
    let server = Server::leading_with(with_tokens).await;
    for path in [
        "/client/v4/zones",
        "/client/v4/accounts/a/d1/",
        "/tidemark/v2",
    ] {
        let got = server.get(path).await;
        assert_eq!(
            got.failure(404, 7000, "bad_request"),
            "No route for that URI"
        );
    }
}

#[tokio::test]
async fn method_that_a_path_lacks_is_405() {
    let server = Server::leading().await;
    let query = format!("{DATABASES}/{KNOWN}/query");
    for (method, path) in [
        (Method::GET, query.as_str()),
        (Method::DELETE, DATABASES),
        (Method::POST, "/tidemark/v1/status"),
        (Method::POST, "/health"),
    ] {
        let got = server.ask(method, path).await;
        got.failure(405, 7001, "bad_request");
        assert!(got.header("allow").is_some(), "{got:?}");
    }
}

#[tokio::test]
async fn missing_or_wrong_token_is_10000() {
    let server = Server::leading_with(with_tokens).await;
    for value in [
        None,
        Some(""),
        Some("Bearer"),
        Some("Bearer "),
        Some("Bearer first-secre"),
        Some("Bearer first-secret2"),
        Some("Bearer first-secret, Bearer second"),
        Some("Basic first-secret"),
        Some("first-secret"),
    ] {
        for ask in [
            server.query(SELECT),
            server.get(DATABASES),
            server.post(DATABASES, r#"{"name":"x"}"#),
            server.get("/tidemark/v1/status"),
            server.ask(Method::DELETE, &format!("{DATABASES}/{KNOWN}")),
            server.post("/tidemark/v1/databases/shop/verify", ""),
        ] {
            let ask = match value {
                Some(value) => ask.header("authorization", value),
                None => ask,
            };
            let got = ask.await;
            assert_eq!(
                got.failure(401, 10000, "unauthenticated"),
                "Authentication error"
            );
            assert_eq!(got.header("www-authenticate"), Some("Bearer"));
        }
    }
    assert!(server.node.executed().is_empty());
}

#[tokio::test]
async fn each_token_opens_the_api() {
    let server = Server::leading_with(with_tokens).await;
    for value in ["Bearer first-secret", "bearer second", "Bearer  second "] {
        server
            .query(SELECT)
            .header("authorization", value)
            .await
            .result();
    }
    let keyed = |key| {
        let email = ("x-auth-email", "someone@example.com");
        let asked = server.query(SELECT).header(email.0, email.1);
        asked.header("x-auth-key", key).send()
    };
    keyed("second").await.result();
    keyed("third").await.failure(401, 10000, "unauthenticated");
}

#[tokio::test]
async fn pages_of_other_sites_are_refused_where_no_token_is_needed() {
    let server = Server::leading().await;
    let own = server.base.as_str();
    for (name, value) in [
        ("origin", "http://example.com"),
        ("origin", "https://127.0.0.1"),
        ("origin", "http://127.0.0.1:1"),
        ("origin", "null"),
        ("origin", ""),
        ("sec-fetch-site", "cross-site"),
    ] {
        let got = server.query(SELECT).header(name, value);
        got.await.failure(403, 7403, "forbidden");
        let got = server.get(DATABASES).header(name, value);
        got.await.failure(403, 7403, "forbidden");
    }
    // DNS rebinding: a foreign host name that resolves to this node.
    let rebound = server.query(SELECT).header("host", "example.com:8787");
    let rebound = rebound.header("origin", "http://example.com:8787");
    rebound.await.failure(403, 7403, "forbidden");
    assert!(server.node.executed().is_empty());

    for (name, value) in [("origin", own), ("sec-fetch-site", "same-origin")] {
        let got = server.query(SELECT).header(name, value).await;
        got.result();
    }
    let named = server.query(SELECT).header("host", "localhost:8787");
    let named = named.header("origin", "http://localhost:8787");
    named.await.result();
    let server = Server::leading_with(with_tokens).await;
    let got = server
        .query(SELECT)
        .header("authorization", "Bearer second")
        .header("origin", "http://example.com");
    got.await.result();
}

/// DNS rebinding: pages of a foreign site whose name resolves to this machine must not be able to read data.
#[tokio::test]
async fn where_no_token_is_needed_what_reads_must_know_the_node() {
    let known = |config: &mut GatewayConfig| config.urls = vec!["http://tide.test:8787".to_owned()];
    let server = Server::leading_with(known).await;
    let one = format!("{DATABASES}/{KNOWN}");
    for path in [DATABASES, one.as_str(), "/tidemark/v1/status"] {
        for host in ["example.com:8787", "127.0.0.1.example.com", "10.0.0.1", ""] {
            let got = server.get(path).header("host", host).await;
            got.failure(403, 7403, "forbidden");
        }
        for host in [
            "localhost",
            "127.0.0.9:1",
            "[::1]",
            "[::1]:8787",
            "tide.test:8787",
        ] {
            server.get(path).header("host", host).await.result();
        }
    }
    // The `Host` header that a Worker's binding sends.
    let got = server.query(SELECT).header("host", "d1").await;
    got.result();
    let server = Server::leading_with(with_tokens).await;
    let got = server.get(DATABASES).header("host", "db.example.com");
    let got = got.header("authorization", "Bearer second");
    got.await.result();
}

#[tokio::test]
async fn where_no_token_is_needed_each_sign_of_a_proxy_is_refused() {
    let (open, guarded) = (Server::leading().await, Server::locked().await);
    for (name, value) in [
        ("forwarded", "for=192.0.2.1"),
        ("via", "1.1 Caddy"),
        ("x-real-ip", "192.0.2.1"),
        ("x-forwarded-for", "192.0.2.1"),
        ("x-forwarded-host", "localhost"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-prefix", "/"),
        ("host", "db.example"),
        ("host", "[2001:db8::1]"),
    ] {
        let got = open.query(SELECT).header(name, value).await;
        assert!(
            got.failure(403, 7403, "forbidden").contains("proxy"),
            "{name}"
        );
        let got = guarded.query(SELECT).header(name, value);
        got.header("authorization", "Bearer secret").await.result();
    }
    // A client cannot pass for a node that has forwarded the request. A node tries again, since its request may be damaged.
    let posing = open.query(SELECT).header("x-forwarded-for", "192.0.2.1");
    posing.forwarded().await.failure(503, 7905, "unavailable");
    // This is all that nginx sends by default.
    let of_nginx = format!("GET {DATABASES} HTTP/1.0\r\nhost: 127.0.0.1:8787\r\n\r\n");
    let got = open.exchange(&of_nginx).await;
    assert!(got.starts_with("HTTP/1.0 403"), "{got}");
    assert!(open.node.executed().is_empty());
}

#[tokio::test]
async fn probes_and_metrics_need_no_token() {
    let server = Server::leading_with(with_tokens).await;
    for path in ["/health", "/ready", "/metrics"] {
        assert_eq!(server.get(path).await.status, 200, "{path}");
    }
}

#[tokio::test]
async fn panic_in_a_handler_is_500_and_the_connection_lives() {
    let server = Server::leading().await;
    server.node.panic_on_status();
    let got = server.get("/tidemark/v1/status").await;
    assert_eq!(got.failure(500, 7500, "internal"), "internal error");
    server.query(SELECT).await.result();
}

#[tokio::test]
async fn bad_account_and_path_that_is_no_text_are_refused() {
    let server = Server::leading().await;
    for path in [
        "/client/v4/accounts/a%20b/d1/database",
        "/client/v4/accounts/a.b/d1/database",
    ] {
        server.get(path).await.failure(400, 7400, "bad_request");
        server
            .post(path, r#"{"name":"x"}"#)
            .await
            .failure(400, 7400, "bad_request");
        let one = format!("{path}/{KNOWN}");
        server.get(&one).await.failure(400, 7400, "bad_request");
        server
            .post(&format!("{one}/query"), SELECT)
            .await
            .failure(400, 7400, "bad_request");
    }
    let got = server.post(&format!("{DATABASES}/%ff/query"), SELECT).await;
    got.failure(400, 7400, "bad_request");
}
