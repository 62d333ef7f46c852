#![allow(clippy::unwrap_used)]

use std::time::Duration;

use axum::body::to_bytes;
use axum::http::HeaderMap;
use tidemark_host::ThreadPool;
use tidemark_host::budget::{Budget, Pool};
use tokio::time::timeout;

use super::*;
use tidemark_router::http::decompression::from_node;

fn compressor() -> Compressor {
    let encoders = Budget::default().answer_encoders;
    Compressor::new(Arc::new(ThreadPool::new(Pool::new(1))), encoders)
}

fn in_pieces(data: &[u8], size: usize) -> Body {
    let pieces: Vec<_> = data.chunks(size).map(Bytes::copy_from_slice).collect();
    Body::from_stream(stream::iter(pieces).map(io::Result::Ok))
}

async fn sent(body: Body) -> (HeaderMap, Bytes) {
    let mut response = Response::new(body);
    compressor().for_node(&mut response).await;
    let (head, body) = response.into_parts();
    (head.headers, to_bytes(body, usize::MAX).await.unwrap())
}

/// Returns the bytes that arrive, and whether the body ended without an error.
async fn received(mut headers: HeaderMap, body: Body) -> (Vec<u8>, bool) {
    let mut body = from_node(&mut headers, body).into_data_stream();
    let mut all = Vec::new();
    loop {
        match body.next().await {
            Some(Ok(piece)) => all.extend(piece),
            end => return (all, end.is_none()),
        }
    }
}

#[tokio::test]
async fn bodies_of_any_length_and_division_arrive_unchanged() {
    let mut random = fastrand::Rng::with_seed(7);
    for length in [0, 1400, 131_072, 262_144, 262_145, 600_000] {
        for greatest in [3, u8::MAX] {
            let plain: Vec<u8> = (0..length).map(|_| random.u8(..=greatest)).collect();
            for body in [
                Body::from(plain.clone()),
                in_pieces(&plain, random.usize(1..99_999)),
            ] {
                let (headers, wire) = sent(body).await;
                assert_eq!(
                    headers.contains_key(NODE_ENCODING),
                    length > 0 && greatest == 3
                );
                let (got, is_whole) =
                    received(headers, in_pieces(&wire, random.usize(1..99_999))).await;
                assert!(is_whole && got == plain, "{length} bytes up to {greatest}");
            }
        }
    }
}

#[tokio::test]
async fn damaged_or_cut_answer_never_reaches_its_announced_length() {
    let plain = "a tide of text, ".repeat(20_000);
    let (mut headers, wire) = sent(Body::from(plain.clone())).await;
    for at in 0..wire.len() {
        let (got, is_whole) = received(headers.clone(), in_pieces(&wire[..at], 3)).await;
        assert!(!is_whole && got.len() < plain.len(), "cut at {at}");
        let mut damaged = wire.to_vec();
        damaged[at] ^= 1;
        let (got, is_whole) = received(headers.clone(), in_pieces(&damaged, 3)).await;
        assert!(
            got == plain.as_bytes() || (!is_whole && got.len() < plain.len()),
            "byte {at}"
        );
    }
    for wrong in [131_072, plain.len() - 1, plain.len() + 1] {
        headers.insert(NODE_LENGTH, wrong.into());
        let (got, is_whole) = received(headers.clone(), Body::from(wire.clone())).await;
        assert!(!is_whole && got.len() < wrong, "announced as {wrong}");
    }
}

#[tokio::test]
async fn stream_that_fails_delivers_its_last_words_and_then_fails() {
    let pieces = [Ok("BEGIN;"), Ok("ROLLBACK;"), Err(io::Error::other("full"))];
    let mut response = Response::new(Body::from_stream(stream::iter(pieces)));
    compressor().for_node(&mut response).await;
    let (head, body) = response.into_parts();
    assert_eq!(
        received(head.headers, body).await,
        (b"BEGIN;ROLLBACK;".to_vec(), false)
    );
}

#[tokio::test]
async fn waiting_streams_are_not_held_back_and_their_encoders_are_bounded() {
    let (compressor, mut open) = (compressor(), Vec::new());
    for count in 0..=Budget::default().answer_encoders.size() {
        let pieces = stream::iter([io::Result::Ok("BEGIN;")]).chain(stream::pending());
        let mut response = Response::new(Body::from_stream(pieces));
        compressor.for_node(&mut response).await;
        let (mut head, body) = response.into_parts();
        assert_eq!(
            head.headers.contains_key(NODE_ENCODING),
            count < Budget::default().answer_encoders.size()
        );
        let mut body = from_node(&mut head.headers, body).into_data_stream();
        let first = timeout(Duration::from_secs(10), body.next()).await.unwrap();
        assert_eq!(first.unwrap().unwrap(), "BEGIN;");
        open.push(body);
    }
}
