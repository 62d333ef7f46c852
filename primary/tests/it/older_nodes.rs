//! A voter refuses the nodes of releases before 0.5.0, and accepts those of 0.5.0.
//!
//! The headers are written out as those releases send them.

use std::net::SocketAddr;

use tidemark_host::TempDir;
use tidemark_protocol::{Incarnation, NodeId};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use crate::harness::start;
use crate::stream::serve;

/// Opens a WebSocket, and returns whether the voter has refused it as that of an older node.
async fn is_refused(address: SocketAddr, path: &str, headers: &[(&'static str, &str)]) -> bool {
    let url = format!("ws://{address}/tidemark/v1/{path}");
    let mut request = url.into_client_request().unwrap();
    for &(name, value) in [("authorization", "Bearer secret")].iter().chain(headers) {
        request.headers_mut().insert(name, value.parse().unwrap());
    }
    let socket = TcpStream::connect(address).await.unwrap();
    match tokio_tungstenite::client_async(request, socket).await {
        Ok(_) => false,
        Err(Error::Http(refusal)) => {
            assert_eq!(refusal.status(), 409);
            let text = String::from_utf8_lossy(refusal.body().as_deref().unwrap_or_default());
            assert!(text.contains("upgrade all nodes to 0.5.0 first"), "{text}");
            true
        }
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leaders_and_replicas_are_refused_only_before_0_5_0() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let (address, server) = serve(&primary).await;

    let (node, incarnation) = (NodeId(1).to_string(), Incarnation(1).to_string());
    let of_leader = [
        ("tidemark-voter", node.as_str()),
        ("tidemark-incarnation", incarnation.as_str()),
        ("tidemark-late-commits", "1"),
    ];
    assert!(is_refused(address, "raft/append", &of_leader[..2]).await);
    assert!(!is_refused(address, "raft/append", &of_leader).await);

    for (words, is_older) in [
        ("voters, resumes, cells, zstd", true),
        ("voters, resumes, cells, child", true),
        ("voters, resumes, cells, restrictions", false),
        ("voters, resumes, cells, restrictions, zstd, child", false),
        ("cells, lease", false),
    ] {
        let refused = is_refused(address, "stream", &[("tidemark-stream", words)]).await;
        assert_eq!(refused, is_older, "{words}");
    }
    server.abort();
    primary.stop().await;
}
