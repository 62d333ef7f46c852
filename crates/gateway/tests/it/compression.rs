//! Compressed answers, and bodies that are compressed or have a byte-order mark.

use std::io::Read;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use serde_json::json;
use tidemark_test_gateway::double::Reply;

use crate::Server;

const SELECT: &str = r#"{"sql":"select 'ü'"}"#;

fn read_all(mut reader: impl Read) -> Vec<u8> {
    let mut all = Vec::new();
    reader.read_to_end(&mut all).unwrap();
    all
}

fn gzip(plain: impl AsRef<[u8]>) -> Vec<u8> {
    read_all(GzEncoder::new(plain.as_ref(), Compression::default()))
}

fn rows(count: usize) -> Reply {
    let results = json!([{ "results": vec!["a tide of text"; count] }]);
    Reply::Answer(Bytes::from(results.to_string()))
}

#[tokio::test]
async fn long_answers_are_compressed_on_request_also_when_forwarded() {
    let primary = Server::leading().await;
    let replica = Server::replica_of(&primary.base).await;
    for count in [1, 200, 50_000] {
        primary.node.script(vec![rows(count); 7]);
        replica.node.script(vec![Reply::Forward; 3]);
        let plain = primary.query(SELECT).await.body;
        for server in [&primary, &replica] {
            for coding in ["gzip", "zstd", "br"] {
                let got = server.query(SELECT).header("accept-encoding", coding).await;
                assert_eq!(got.header("tidemark-content-encoding"), None);
                if count == 1 || coding == "br" {
                    assert_eq!(got.header("content-encoding"), None);
                    assert_eq!(got.headers["content-length"], plain.len().to_string());
                    assert!(got.body == plain);
                    continue;
                }
                assert_eq!(got.header("content-encoding"), Some(coding));
                assert_eq!(got.header("vary"), Some("accept-encoding"));
                assert!(got.body.len() < plain.len() / 10);
                let decoded = match coding {
                    "gzip" => read_all(GzDecoder::new(&got.body[..])),
                    _ => zstd::decode_all(&got.body[..]).unwrap(),
                };
                assert!(decoded == plain, "{count} rows in {coding}");
            }
        }
    }
}

/// A node of 0.1.0 passes the client's header on, and cannot read a compressed answer.
#[tokio::test]
async fn node_gets_a_compressed_answer_only_if_it_asks_itself() {
    let primary = Server::leading().await;
    primary.node.script([rows(1000), rows(1000)]);
    let ask = |header| primary.query(SELECT).header(header, "zstd").forwarded();
    let old = ask("accept-encoding").await;
    old.result();
    let new = ask("tidemark-accept-encoding").await;
    assert_eq!(zstd::decode_all(&new.body[..]).unwrap(), old.body);
    assert_eq!(new.headers["tidemark-guard"], old.headers["tidemark-guard"]);
}

#[tokio::test]
async fn encoded_bodies_reach_the_leader_as_the_same_statement() {
    let primary = Server::leading().await;
    let replica = Server::replica_of(&primary.base).await;
    primary.query(SELECT).await.result();
    let expected = primary.node.executed().remove(0).statements;
    let marked = format!("\u{feff}{SELECT}");
    let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect();
    for (coding, body) in [
        ("gzip", gzip(SELECT)),
        ("gzip", gzip(&marked)),
        ("gzip", [gzip(" ".repeat(600_000)), gzip(SELECT)].concat()),
        ("zstd", zstd::encode_all(SELECT.as_bytes(), 1).unwrap()),
        ("utf-8", marked.clone().into_bytes()),
        ("identity", utf16(u16::to_le_bytes)),
        ("identity", utf16(u16::to_be_bytes)),
    ] {
        replica.node.script([Reply::Forward]);
        replica
            .query(body)
            .header("content-encoding", coding)
            .await
            .result();
        assert_eq!(primary.node.executed().pop().unwrap().statements, expected);
    }
}

#[tokio::test]
async fn body_that_cannot_be_decoded_is_refused_with_the_reason() {
    let server = Server::leading().await;
    let mut cut = gzip(SELECT);
    cut.pop();
    for (coding, body, reason) in [
        ("gzip", cut, "not valid gzip"),
        ("br", vec![0x8b, 8, 0x80], "Content-Encoding is br"),
        ("identity", vec![0xff, 0xfe, b'{'], "not valid UTF-16"),
    ] {
        let got = server.query(body).header("content-encoding", coding).await;
        let message = got.failure(400, 7400, "bad_request");
        assert!(message.contains(reason), "{message}");
    }
    assert!(server.node.executed().is_empty());
}

#[tokio::test]
async fn limits_count_the_decompressed_bytes() {
    const MAX: usize = 1 << 20;
    let padded = |bytes| gzip(" ".repeat(bytes - SELECT.len()) + SELECT);
    let one = Server::leading_with(|config| config.limits.body_bytes_max = MAX).await;
    one.query(padded(MAX)).await.result();
    assert_eq!(one.query(padded(MAX + 1)).await.status, 413);
    let all = Server::leading_within(|sizes| sizes.body_bytes = MAX).await;
    assert_eq!(all.query(padded(MAX + 1)).await.status, 429);
    all.query(padded(MAX)).await.result();
}
