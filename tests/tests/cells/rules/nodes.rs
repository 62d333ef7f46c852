//! The rows about a node that lacks tokens or a secret. They hold before a route is chosen, so no route is exempt.

use tidemark_tests::{Cells, Node};

use super::column::Column;
use super::site::send;
use crate::node_program;

#[tokio::test(flavor = "multi_thread")]
async fn proxies_without_tokens() {
    let cells = Cells::start(node_program(), &[("WEUR", 1)]).await;
    let url = cells.voters[0][0].url();
    let secret = format!("Bearer {}", Cells::SECRET);
    let of_clients = Column::all().into_iter().map(|it| it.route);
    for route in of_clients.chain(OF_NODES) {
        let line = route.replace(['{', '}', '*'], "");
        for sign in [("x-forwarded-for", "192.0.2.1"), ("host", "db.example")] {
            let got = send(
                &url,
                &line,
                &[sign, ("authorization", &secret)],
                String::new(),
            )
            .await;
            assert_eq!(got.status, 403, "{line}: {}", got.text);
            assert!(got.text.contains("through a proxy"), "{line}: {}", got.text);
        }
    }
}

/// A route for replicas, for voters and for operators. `parents.rs` shows that all others ask for the same secret.
const OF_NODES: [&str; 5] = [
    "GET /tidemark/v1/stream",
    "GET /tidemark/v1/settings",
    "GET /tidemark/v1/names/shop",
    "POST /tidemark/v1/cell/join",
    "POST /tidemark/v1/cells",
];

#[tokio::test(flavor = "multi_thread")]
async fn tokens_without_a_secret() {
    let home = tempfile::tempdir().unwrap();
    let keys = home.path().join("keys.pem");
    std::fs::write(&keys, tidemark_tests::SigningKey::generate().public_pem()).unwrap();
    let keys = format!("--token-key-file={}", keys.display());
    for (name, flag) in [("token", "--token=token-of-the-test"), ("keys", &keys)] {
        let words = ["primary", flag].map(str::to_owned).into();
        let mut voter = Node::new(
            name,
            node_program().as_ref(),
            &home.path().join(name),
            words,
        );
        voter.start();
        voter.ready().await;
        for line in OF_NODES {
            for headers in [&[][..], &[("authorization", "Bearer token-of-the-test")]] {
                let got = send(&voter.url(), line, headers, String::new()).await;
                assert_eq!(got.status, 401, "{name}, {line}: {}", got.text);
            }
        }
    }
}
