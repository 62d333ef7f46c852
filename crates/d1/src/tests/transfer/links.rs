//! Links lead back to the host that the client used, at every node.

use super::*;

#[tokio::test]
async fn voter_that_knows_no_leader_does_not_say_that_a_link_is_bad() {
    let world = World::leading().await;
    world.node.not_ready();
    let secret = "ab".repeat(16);
    let path = format!("/tidemark/v1/uploads/{secret}");
    let got = world.ask_with(Method::PUT, &path, "x").await;
    got.failure(503, 7905, "unavailable");
    let got = world.get(&format!("/tidemark/v1/downloads/{secret}"));
    got.await.failure(503, 7905, "unavailable");
}

#[tokio::test]
async fn links_lead_to_the_host_that_the_client_used() {
    let tokens = |config: &mut GatewayConfig| config.keyring.set_tokens(vec!["secret".to_owned()]);
    let world = World::with(Double::leading(), |_| {}, tokens).await;
    let init = json!({ "action": "init", "etag": etag(SQL.as_bytes()) }).to_string();
    let path = format!("{DATABASES}/shop/import");
    let ask = || {
        world
            .post(&path, init.clone())
            .header("authorization", "Bearer secret")
    };
    let proxied = ask()
        .header("x-forwarded-host", "db.example.com:8443, inner")
        .header("x-forwarded-proto", "https")
        .await
        .result();
    let url = proxied["upload_url"].as_str().unwrap();
    let (head, secret) = url.rsplit_once('/').unwrap();
    assert_eq!(head, "https://db.example.com:8443/tidemark/v1/uploads");
    assert_eq!(secret.len(), 32);
    for (given, path) in [("/", ""), ("/sql/", "/sql"), ("/a, b/c", "/a/b/c")] {
        let got = ask().header("x-forwarded-prefix", given).await.result();
        let start = format!("{}{path}/tidemark/v1/uploads/", world.base);
        assert!(
            got["upload_url"].as_str().unwrap().starts_with(&start),
            "{got}"
        );
    }
    let got = ask().header("x-forwarded-prefix", "/a?b").await;
    assert!(
        got.failure(400, 7400, "bad_request")
            .contains("x-forwarded-prefix")
    );
    for bad in ["a b", "user@host", ""] {
        let got = ask().header("x-forwarded-host", bad).await;
        let message = got.failure(400, 7400, "bad_request");
        assert!(message.contains("x-forwarded-host"), "{message}");
    }
}

#[tokio::test]
async fn every_node_imports_and_exports_through_the_one_that_leads() {
    let leader = World::leading().await;
    let follower = World::behind(&leader).await;
    // Larger than any request's body may be.
    let file = vec![b' '; 40 << 20];
    leader.node.script_files([Reply::Answer(ran(1))]);
    let put = follower.upload(&file).await;
    assert_eq!(put.status.as_u16(), 200, "{}", put.text());
    assert_eq!(
        put.header("tidemark-served-by"),
        Some("WEUR/primary/00000000000000a1")
    );
    assert_eq!((leader.spooled(), follower.spooled()), (1, 0));
    let ended = follower.ingest(&file).await;
    assert_eq!(ended["status"], json!("complete"), "{ended}");
    assert_eq!(follower.poll(&ended).await, ended);
    assert_eq!(leader.scripts().len(), 1);
    assert!(follower.scripts().is_empty());

    leader
        .node
        .script_exports([Reply::Answer(Bytes::from_static(b"SELECT 1;\n"))]);
    let ended = follower.export(json!({ "output_format": "polling" })).await;
    let url = ended["result"]["signed_url"].as_str().unwrap();
    let path = url.strip_prefix(&follower.base).expect("it leads back");
    let got = follower.get(path).await;
    assert_eq!(got.text(), "SELECT 1;\n");
    assert_eq!(got.header("content-length"), Some("10"));
}

#[tokio::test]
async fn unknown_link_leads_nowhere_at_any_node() {
    let leader = World::leading().await;
    let follower = World::behind(&leader).await;
    let unknown = "0123456789abcdef0123456789abcdef";
    for world in [&leader, &follower] {
        for secret in [unknown, "short", "%ff"] {
            let path = format!("/tidemark/v1/uploads/{secret}");
            let got = world.ask_with(Method::PUT, &path, "x").await;
            got.failure(404, 7400, "bad_request");
            let got = world.get(&format!("/tidemark/v1/downloads/{secret}")).await;
            got.failure(404, 7400, "bad_request");
        }
    }
    // Nodes that each take another for the leader must not forward in a loop.
    for method in [Method::PUT, Method::GET] {
        let folder = if method == Method::PUT {
            "uploads"
        } else {
            "downloads"
        };
        let path = format!("/tidemark/v1/{folder}/{unknown}");
        let got = follower.ask_with(method, &path, "").forwarded().await;
        got.failure(503, 7905, "unavailable");
        assert_eq!(
            got.header("tidemark-served-by"),
            Some("WEUR/primary/00000000000000a1")
        );
    }
}

#[tokio::test]
async fn links_need_no_token_and_all_else_does() {
    let node = Double::leading();
    let token = |config: &mut GatewayConfig| config.keyring.set_tokens(vec!["secret".to_owned()]);
    let world = World::with(node, |_| {}, token).await;
    let got = world.import_got(json!({ "action": "poll" })).await;
    got.failure(401, 10000, "unauthenticated");
    let init = json!({ "action": "init", "etag": etag(SQL.as_bytes()) });
    let path = format!("{DATABASES}/shop/import");
    let invited = world
        .post(&path, init.to_string())
        .header("authorization", "Bearer secret")
        .await
        .result();
    let url = invited["upload_url"].as_str().unwrap();
    assert_eq!(world.put(url, SQL.into()).await.status.as_u16(), 200);
}
