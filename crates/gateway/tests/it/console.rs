//! The console's files, and the map that it and clients draw the cluster from.

use tidemark_test_gateway::server::{DATABASES, dead_url};

use crate::Server;

const MAP: &str = "/tidemark/v1/cluster";

#[tokio::test]
async fn page_and_all_that_it_names_need_no_token() {
    let server = Server::locked().await;
    let page = server.get("/").await;
    assert_eq!(page.status, 200);
    assert_eq!(
        page.header("content-type"),
        Some("text/html; charset=utf-8")
    );
    let named = page
        .text()
        .split('"')
        .filter(|part| part.starts_with("console/"));
    let mut named: Vec<_> = named.map(|path| format!("/{path}")).collect();
    assert!(named.len() > 3, "{named:?}");
    // Files that scripts load appear in no HTML tag, so take them from the build folder.
    for built in std::fs::read_dir("console/dist").unwrap() {
        let name = built.unwrap().file_name().into_string().unwrap();
        if !name.ends_with(".gz") {
            named.push(format!("/console/{name}"));
        }
    }
    for path in named {
        let got = server.get(&path).await;
        assert_eq!(got.status, 200, "{path}");
        assert!(!got.body.is_empty(), "{path}");
    }
    assert_eq!(server.get(MAP).await.status, 401);
}

/// The console must be usable within 3 s at 400 kbit/s and a 400 ms round trip. The files that block the page take 0.7 s of that.
/// Lazily loaded files appear in no HTML tag.
#[tokio::test]
async fn page_waits_for_little() {
    let server = Server::leading().await;
    let page = server.get("/").header("accept-encoding", "gzip");
    let mut bytes = page.await.body.len();
    let text = server.get("/").await.text().to_owned();
    let named = text.split('"').filter(|part| part.starts_with("console/"));
    for path in named.filter(|path| !path.ends_with(".txt")) {
        let path = format!("/{path}");
        let got = server.get(&path).header("accept-encoding", "gzip");
        bytes += got.await.body.len();
    }
    assert!(bytes < 35_000, "{bytes}");
}

#[tokio::test]
async fn page_may_load_and_ask_nothing_but_its_node() {
    let server = Server::locked().await;
    let page = server.get("/").await;
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none';"), "{policy}");
    for source in policy
        .split(';')
        .flat_map(|rule| rule.split_whitespace().skip(1))
    {
        assert!(["'none'", "'self'"].contains(&source), "{source}");
    }
    let text = page.text();
    for inline in [
        "<style", " style=", "<script>", " onclick", " onload", "http://", "https://",
    ] {
        assert!(!text.contains(inline), "{inline}");
    }
}

#[tokio::test]
async fn file_that_the_browser_has_is_not_sent_again() {
    let server = Server::leading().await;
    let first = server.get("/console/console.js").await;
    let tag = first.header("etag").unwrap();
    for known in [tag.to_owned(), format!("\"other\", W/{tag}")] {
        let again = server.get("/console/console.js");
        let again = again.header("if-none-match", &known).await;
        assert_eq!(
            (again.status.as_u16(), again.body.len()),
            (304, 0),
            "{known}"
        );
    }
    let changed = server.get("/console/console.js");
    let changed = changed.header("if-none-match", "\"other\"").await;
    assert_eq!(changed.body, first.body);
    assert_eq!(server.get("/console/nothing.js").await.status, 404);
}

/// The page must load in seconds on a slow line, and must also work for a client without gzip.
#[tokio::test]
async fn texts_are_sent_packed_to_those_who_unpack() {
    let server = Server::leading().await;
    let script = || server.get("/console/chunk.js");
    let plain = script().await;
    assert_eq!(plain.header("content-encoding"), None);
    let packed = script().header("accept-encoding", "br, GZIP;q=0.8").await;
    assert_eq!(packed.header("content-encoding"), Some("gzip"));
    assert!(packed.body.starts_with(b"\x1f\x8b"));
    assert!(packed.body.len() * 2 < plain.body.len());
    assert_ne!(packed.header("etag"), plain.header("etag"));
    for refused in ["gzip;q=0", "identity, gzip; q=0.0", "br"] {
        let got = script().header("accept-encoding", refused).await;
        assert_eq!(got.body, plain.body, "{refused}");
    }
}

#[tokio::test]
async fn map_is_drawn_by_the_node_that_leads_or_else_here() {
    let primary = Server::leading().await;
    let replica = Server::replica_of(&primary.base).await;
    let got = replica.get(MAP).await;
    assert_eq!(
        got.header("tidemark-served-by"),
        Some("WEUR/primary/00000000000000a1")
    );
    let map = got.result();
    assert_eq!(map["drawn_by"], "00000000000000a1");
    assert_eq!(map["cluster"], "00000000000000c1");
    assert_eq!(map["nodes"][0]["region"], "WEUR");
    assert_eq!(map["commits"], 41);

    let alone = Server::replica_of(&dead_url()).await;
    let got = alone.get(MAP).await;
    assert_eq!(
        got.header("tidemark-served-by"),
        Some("APAC/replica/00000000000000b2")
    );
    assert_eq!(got.status, 200);
}

#[tokio::test]
async fn page_of_a_replica_may_write_without_tokens_and_pages_of_others_may_not() {
    let primary = Server::leading().await;
    let replica = Server::replica_of(&primary.base).await;
    let from = async |origin: &str, site: &str, name: &str| {
        let body = format!(r#"{{"name":"{name}"}}"#);
        let ask = replica.post(DATABASES, body).header("origin", origin);
        ask.header("sec-fetch-site", site).await
    };
    let own = from(&replica.base, "same-origin", "harbour").await;
    assert_eq!(own.result()["name"], "harbour");
    let other = from("http://elsewhere.example", "cross-site", "wreck").await;
    assert_eq!(other.status, 403);
    assert_eq!(primary.node.created().len(), 1);
}
