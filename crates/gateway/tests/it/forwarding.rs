//! Forwarding to the leader, and the errors when it fails. A write that may have happened must never be reported as one that did not.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use serde_json::json;
use tidemark_protocol::crc::{MessageCrc, body_crc};
use tidemark_protocol::{Failure, FailureKind, OnMiss, ReadContract, RequestId};
use tidemark_test_gateway::double::{KNOWN, Reply, bookmark};
use tidemark_test_gateway::server::{DATABASES, dead_url, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::Server;

const INSERT: &str = r#"{"sql":"insert into t values (?)","params":["ü"]}"#;

/// A node's complete 204 response, with its CRC header.
fn no_content() -> String {
    let guard = MessageCrc::of(&["204"], std::iter::empty(), Some(body_crc([])));
    format!("HTTP/1.1 204 No Content\r\ntidemark-guard: {guard}\r\n\r\n")
}

/// A server that reads each request and then does `then` with the connection and what it read.
async fn upstream<F>(then: fn(TcpStream, String) -> F) -> String
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut seen = Vec::new();
            // All bodies here end in a brace, requests without one in an empty line.
            while !seen.ends_with(b"}") && !seen.ends_with(b"\r\n\r\n{") {
                let mut chunk = [0; 1024];
                let got = stream.read(&mut chunk).await.unwrap();
                seen.extend_from_slice(&chunk[..got]);
                if got == 0 || (seen.ends_with(b"\r\n\r\n") && !seen.starts_with(b"POST")) {
                    break;
                }
            }
            tokio::spawn(then(stream, String::from_utf8_lossy(&seen).into_owned()));
        }
    });
    base
}

#[tokio::test]
async fn request_is_passed_on_as_it_came_and_the_answer_as_it_is() {
    let primary = Server::leading().await;
    let replica = Server::replica_of(&format!("{}/", primary.base)).await;
    replica.node.script([Reply::Forward]);
    primary
        .node
        .script([Reply::Repeat(Bytes::from(r#"[{"results":[]}]"#))]);
    let request = "11111111-2222-4333-8444-555555555555";
    let got = replica
        .query(INSERT)
        .header("x-d1-bookmark", &bookmark().to_string())
        .header("tidemark-on-miss", "error")
        .header("tidemark-deadline", "5s")
        .header("tidemark-request-id", request)
        .header("connection", "x-private")
        .header("x-private", "1")
        .await;
    assert_eq!(got.result(), json!([{"results": []}]));
    assert_eq!(
        got.header("x-d1-bookmark"),
        Some(bookmark().to_string().as_str())
    );
    assert_eq!(got.header("tidemark-repeated"), Some("true"));
    assert_eq!(
        got.header("tidemark-served-by"),
        Some("WEUR/primary/00000000000000a1")
    );

    let [here] = replica.node.executed().try_into().unwrap();
    let [there] = primary.node.executed().try_into().unwrap();
    assert_eq!(there.statements, here.statements);
    assert_eq!(there.read, ReadContract::Bookmark(bookmark()));
    assert_eq!(there.on_miss, OnMiss::Error);
    assert_eq!(there.call.request, Some(request.parse().unwrap()));
    assert!(
        there.call.limit <= here.call.limit + Duration::from_millis(1),
        "{:?}",
        there.call.limit
    );
}

#[tokio::test]
async fn failure_of_the_primary_is_passed_back_as_it_is() {
    let primary = Server::leading().await;
    let replica = Server::replica_of(&primary.base).await;
    replica.node.script([Reply::Forward]);
    let failure = Failure::new(FailureKind::Overloaded, "too much").retry_after(Duration::ZERO);
    primary.node.script([Reply::Fail(failure)]);
    let got = replica.query(INSERT).await;
    assert_eq!(got.failure(429, 7500, "overloaded"), "too much");
    assert_eq!(got.header("retry-after"), Some("0"));
    assert_eq!(
        got.header("tidemark-served-by"),
        Some("WEUR/primary/00000000000000a1")
    );
}

#[tokio::test]
async fn request_without_a_name_gets_one_on_the_way() {
    let primary = Server::leading().await;
    let replica = Server::replica_of(&primary.base).await;
    replica.node.script([Reply::Forward, Reply::Forward]);
    replica.query(INSERT).await.result();
    replica.query(INSERT).await.result();
    let [first, second] = primary.node.executed().try_into().unwrap();
    assert!(first.call.request.is_some());
    assert_ne!(first.call.request, second.call.request, "they are two");
}

/// Corruption in transit must not make the leader run different SQL, or the same SQL under another request id.
#[tokio::test]
async fn request_that_was_damaged_between_nodes_is_not_run() {
    let primary = Server::leading().await;
    let passed = || primary.query(INSERT).forwarded();
    for damaged in [
        passed().header("x-d1-bookmark", "first-primary"),
        passed().body(INSERT.replace("into t", "into u")),
        // A forwarded request whose CRC header was lost.
        primary
            .query(INSERT)
            .header("tidemark-forwarded-by", "00000000000000c3"),
    ] {
        let got = damaged.await;
        assert_eq!(got.status, 503, "{}", got.text());
        assert_eq!(got.header("tidemark-failure"), Some("unavailable"));
        assert_eq!(got.header("retry-after"), None, "it may be sent again");
        assert!(got.text().contains("damaged"), "{}", got.text());
    }
    assert!(primary.node.executed().is_empty());
    passed().await.result();
    assert_eq!(primary.node.executed().len(), 1);
}

/// A client must never receive a response that was corrupted between nodes.
#[tokio::test]
async fn answer_that_was_damaged_between_nodes_is_not_passed_back() {
    // The status is corrupted.
    let damaged = upstream(|mut stream, _| async move {
        let answer = no_content().replace("204 No Content", "200 OK");
        stream.write_all(answer.as_bytes()).await.unwrap();
    });
    let replica = Server::replica_of(&damaged.await).await;
    replica.node.script([Reply::Forward]);
    let got = replica.query(INSERT).await;
    got.failure(424, 7904, "unknown");
    replica.node.script([Reply::Forward]);
    let path = format!("{DATABASES}/{KNOWN}/time_travel/bookmark");
    let got = replica.get(&path).await;
    got.failure(503, 7905, "unavailable");

    // The body is corrupted. The headers are already sent, so the response must be aborted.
    let damaged = upstream(|mut stream, _| async move {
        let guard = MessageCrc::of(&["200"], std::iter::empty(), Some(body_crc([&b"one"[..]])));
        let answer =
            format!("HTTP/1.1 200 OK\r\ncontent-length: 3\r\ntidemark-guard: {guard}\r\n\r\ntwo");
        stream.write_all(answer.as_bytes()).await.unwrap();
    });
    let replica = Server::replica_of(&damaged.await).await;
    replica.node.script([Reply::Forward]);
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let url = format!("{}{DATABASES}/shop/query", replica.base);
    let answer = client.post(url).body(INSERT).send().await;
    let body = async { answer?.bytes().await };
    assert!(body.await.is_err());
}

#[tokio::test]
async fn large_answer_is_passed_back_whole() {
    let primary = Server::leading().await;
    let replica = Server::replica_of(&primary.base).await;
    replica.node.script([Reply::Forward]);
    let results = json!([{"results": vec!["a tide of text"; 100_000]}]);
    primary
        .node
        .script([Reply::Answer(Bytes::from(results.to_string()))]);
    let got = replica.query(INSERT).await;
    assert_eq!(
        got.header("content-length"),
        Some(got.body.len().to_string().as_str())
    );
    assert_eq!(got.result(), results);
}

#[tokio::test]
async fn database_unknown_here_is_asked_for_there() {
    let primary = Server::leading().await;
    let replica = Server::replica_of(&primary.base).await;
    replica.node.forget_databases();
    replica.query(INSERT).await.result();
    assert!(replica.node.executed().is_empty());
    assert_eq!(primary.node.executed().len(), 1);
    let got = replica
        .post(&format!("{DATABASES}/nope/query"), INSERT)
        .await;
    got.failure(404, 7404, "no_database");
}

#[tokio::test]
async fn request_is_passed_on_once_only() {
    let primary = Server::leading().await;
    let replica = Server::replica_of(&primary.base).await;
    replica.node.script([Reply::Forward]);
    let from = tidemark_test_gateway::server::TestRequest::forwarded;
    from(replica.query(INSERT))
        .await
        .failure(503, 7905, "unavailable");
    let created = from(replica.post(DATABASES, r#"{"name":"x"}"#)).await;
    created.failure(503, 7905, "unavailable");
    let deleted = from(replica.ask(Method::DELETE, &format!("{DATABASES}/{KNOWN}"))).await;
    deleted.failure(503, 7905, "unavailable");
    assert!(primary.node.executed().is_empty());
}

#[tokio::test]
async fn nodes_that_believe_in_each_other_stop_after_one_hop() {
    let one = Server::replica_of("http://127.0.0.1:1").await;
    let other = Server::replica_of(&one.base).await;
    one.node.follow(Some(other.base.clone()));
    one.node.script([Reply::Forward]);
    other.node.script([Reply::Forward]);
    let got = one.query(INSERT).await;
    got.failure(503, 7905, "unavailable");
    assert_eq!(
        (one.node.executed().len(), other.node.executed().len()),
        (1, 1)
    );
}

#[tokio::test]
async fn primary_that_cannot_be_reached_is_unavailable() {
    let replica = Server::replica_of(&dead_url()).await;
    replica.node.script([Reply::Forward]);
    let got = replica.query(INSERT).await;
    got.failure(503, 7905, "unavailable");
    assert_eq!(got.header("retry-after"), Some("1"), "nobody is to follow");
    assert_eq!(
        got.header("tidemark-served-by"),
        Some("APAC/replica/00000000000000b2")
    );
    let got = replica.post(DATABASES, r#"{"name":"x"}"#).await;
    got.failure(503, 7905, "unavailable");
    assert_eq!(got.header("retry-after"), Some("1"));

    let follower = follower_of(&dead_url()).await;
    follower
        .node
        .script(std::iter::repeat_n(Reply::Forward, 100));
    let ask = follower.query(INSERT).header("tidemark-deadline", "500ms");
    let got = ask.await;
    got.failure(503, 7905, "unavailable");
    assert_eq!(got.header("retry-after"), None, "a moment, not a second");
}

/// A node must report an outage at once, even if its last leader is silent.
#[tokio::test]
async fn silent_node_is_not_waited_for_where_nobody_is_to_follow_it() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let replica = Server::replica_of(&format!("http://{}", silent.local_addr().unwrap())).await;
    let got = replica.get(&format!("{DATABASES}/{KNOWN}/time_travel/bookmark"));
    replica.node.script([Reply::Forward]);
    let got = got.header("tidemark-deadline", "60s").await;
    got.failure(503, 7905, "unavailable");
    assert_eq!(got.header("retry-after"), Some("1"));
}

/// A leader that shuts down gracefully refuses new connections, but answers the requests in flight.
#[tokio::test]
async fn answer_of_a_leader_that_stops_is_waited_for() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let follower = follower_of(&format!("http://{}", listener.local_addr().unwrap())).await;
    let asking = tokio::spawn(follower.query(INSERT).send());
    let (mut stream, _) = listener.accept().await.unwrap();
    drop(listener);
    switch_leader(&follower, None).await;
    // Wait until a second follower, started later, has given up on a silent node. By then the first follower has tried a health check too.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let other = follower_of(&format!("http://{}", silent.local_addr().unwrap())).await;
    let given_up = tokio::spawn(other.query(INSERT).send());
    switch_leader(&other, None).await;
    given_up.await.unwrap().failure(424, 7904, "unknown");
    stream.write_all(no_content().as_bytes()).await.unwrap();
    assert_eq!(asking.await.unwrap().status, 204);
}

#[tokio::test]
async fn node_that_leads_no_more_passes_on_what_it_had_let_in() {
    let successor = Server::leading().await;
    let deposed = Server::leading().await;
    deposed.node.set_election_wait(Duration::from_secs(2));
    deposed.node.script([not_leading(), Reply::Forward]);
    let asking = tokio::spawn(deposed.query(INSERT).send());
    switch_leader(&deposed, Some(successor.base.clone())).await;
    asking.await.unwrap().result();
    assert_eq!(successor.node.executed().len(), 1);

    // A request that was already forwarded is not forwarded again: its sender finds the leader. An outage is not retried either.
    deposed.node.script([not_leading()]);
    let passed = deposed.query(INSERT).forwarded();
    passed.await.failure(503, 7905, "unavailable");
    let outage = Failure::new(FailureKind::Unavailable, "no majority");
    let outage = Reply::Fail(outage.retry_after(Duration::from_secs(1)));
    deposed.node.script([outage]);
    let got = deposed.query(INSERT).await;
    assert_eq!(got.failure(503, 7905, "unavailable"), "no majority");
    assert_eq!(deposed.node.executed().len(), 4);
}

#[tokio::test]
async fn bookmark_that_was_asked_for_in_vain_leaves_no_doubt() {
    let broken = upstream(|stream, _| async { drop(stream) }).await;
    let replica = Server::replica_of(&broken).await;
    replica.node.script([Reply::Forward]);
    let path = format!("{DATABASES}/{KNOWN}/time_travel/bookmark");
    let got = replica.get(&path).await;
    got.failure(503, 7905, "unavailable");
}

#[tokio::test]
async fn no_known_primary_is_unavailable() {
    let server = Server::leading().await;
    server.node.script([Reply::Forward]);
    server.query(INSERT).await.failure(503, 7905, "unavailable");
}

#[tokio::test]
async fn connection_that_breaks_after_the_request_is_unknown() {
    let replica = Server::replica_of(&upstream(|stream, _| async { drop(stream) }).await).await;
    replica.node.script([Reply::Forward]);
    let got = replica.query(INSERT).await;
    got.failure(424, 7904, "unknown");
    assert_eq!(got.header("x-should-retry"), Some("false"));
    let got = replica.post(DATABASES, r#"{"name":"x"}"#).await;
    got.failure(424, 7904, "unknown");
    let got = replica
        .ask(Method::DELETE, &format!("{DATABASES}/{KNOWN}"))
        .await;
    got.failure(424, 7904, "unknown");
}

#[tokio::test]
async fn primary_that_does_not_answer_in_time_is_unknown() {
    let replica = Server::replica_of(
        &upstream(|stream, _| async move {
            std::future::pending::<()>().await;
            drop(stream); // held until the test ends
        })
        .await,
    )
    .await;
    replica.node.script([Reply::Forward]);
    let got = replica
        .query(INSERT)
        .header("tidemark-deadline", "50ms")
        .await;
    got.failure(424, 7904, "unknown");
}

#[tokio::test]
async fn answer_that_breaks_off_is_not_taken_for_a_whole_one() {
    let broken = upstream(|mut stream, _| async move {
        let guard = MessageCrc::of(&["200"], std::iter::empty(), None);
        let head = format!(
            "HTTP/1.1 200 OK\r\ncontent-length: 1000\r\ntidemark-guard: {guard}\r\n\r\n{{\"result\":["
        );
        stream.write_all(head.as_bytes()).await.unwrap();
    });
    let replica = Server::replica_of(&broken.await).await;
    replica.node.script([Reply::Forward]);
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let url = format!("{}{DATABASES}/shop/query", replica.base);
    let answer = client.post(url).body(INSERT).send().await.unwrap();
    assert!(answer.bytes().await.is_err());
}

#[tokio::test]
async fn what_is_not_http_in_return_is_unknown() {
    let odd = upstream(|mut stream, _| async move {
        stream.write_all(b"SSH-2.0-OpenSSH\r\n\r\n").await.unwrap();
    });
    let replica = Server::replica_of(&odd.await).await;
    replica.node.script([Reply::Forward]);
    replica.query(INSERT).await.failure(424, 7904, "unknown");
}

#[tokio::test]
async fn databases_are_the_primarys_business() {
    let primary = Server::leading().await;
    let replica = Server::replica_of(&primary.base).await;
    let result = replica
        .post(DATABASES, r#"{"name":"fresh"}"#)
        .await
        .result();
    assert_eq!(result["name"], "fresh");
    let [(_, request)] = primary.node.created().try_into().unwrap();
    assert!(request.is_some());
    assert!(replica.node.created().is_empty());

    // The replica does not have the new database yet, and asks the primary.
    let result = replica.get(&format!("{DATABASES}/fresh")).await.result();
    assert_eq!(result["name"], "fresh");
    let listed = replica
        .get(&format!("{DATABASES}?name=fresh&per_page=10"))
        .await;
    assert_eq!(listed.json()["result_info"]["total_count"], 1);

    let got = replica
        .ask(Method::DELETE, &format!("{DATABASES}/fresh"))
        .await;
    assert_eq!(got.result(), json!(null));
    let got = replica.get(&format!("{DATABASES}/fresh")).await;
    got.failure(404, 7404, "no_database");
}

#[tokio::test]
async fn catalogue_is_looked_up_here_when_the_primary_is_gone() {
    for base in [
        dead_url(),
        upstream(|stream, _| async { drop(stream) }).await,
    ] {
        let replica = Server::replica_of(&base).await;
        let got = replica.get(&format!("{DATABASES}/shop")).await;
        assert_eq!(got.result()["uuid"], KNOWN);
        assert_eq!(
            got.header("tidemark-served-by"),
            Some("APAC/replica/00000000000000b2")
        );
        let got = replica.get(DATABASES).await;
        assert_eq!(got.json()["result_info"]["total_count"], 1);
        // An unknown database gives 503, not 404: it may have just been created.
        let got = replica.get(&format!("{DATABASES}/fresh")).await;
        got.failure(503, 7905, "unavailable");
    }
}

#[tokio::test]
async fn only_what_concerns_the_request_travels() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let replica = Server::replica_of(&format!("http://{}", listener.local_addr().unwrap())).await;
    replica.node.script([Reply::Forward]);
    let seen = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut seen = Vec::new();
        while !seen.ends_with(INSERT.as_bytes()) {
            assert_ne!(stream.read_buf(&mut seen).await.unwrap(), 0);
        }
        stream.write_all(no_content().as_bytes()).await.unwrap();
        String::from_utf8(seen).unwrap()
    });
    let got = replica
        .query(INSERT)
        .header("authorization", "Bearer t")
        .header("connection", "keep-alive, X-Private")
        .header("x-private", "1")
        .header("te", "trailers")
        .header("x-public", "2")
        .await;
    assert_eq!(got.status, 204);
    let seen = seen.await.unwrap();
    let (head, _) = seen.split_once("\r\n\r\n").unwrap();
    let mut lines = head.lines();
    assert_eq!(
        lines.next(),
        Some(format!("POST {DATABASES}/shop/query HTTP/1.1").as_str())
    );
    let headers: std::collections::BTreeMap<_, _> =
        lines.map(|line| line.split_once(": ").unwrap()).collect();
    assert_eq!(headers["authorization"], "Bearer t");
    assert_eq!(headers["x-public"], "2");
    assert_eq!(headers["tidemark-forwarded-by"], "00000000000000b2");
    assert_eq!(headers["content-length"], INSERT.len().to_string());
    assert!(headers["tidemark-request-id"].parse::<RequestId>().is_ok());
    assert!(headers["tidemark-deadline"].ends_with("ms"));
    for hop in ["connection", "x-private", "te", "transfer-encoding"] {
        assert!(!headers.contains_key(hop), "{head}");
    }
}

/// A node that follows `upstream`, and waits for a new leader if that one fails.
async fn follower_of(upstream: &str) -> Server {
    let server = Server::replica_of(upstream).await;
    server.node.set_election_wait(Duration::from_secs(2));
    server.node.script([Reply::Forward, Reply::Forward]);
    server
}

/// The error of a node that is not the leader.
fn not_leading() -> Reply {
    let failure = Failure::new(FailureKind::Unavailable, "this node does not lead");
    Reply::Fail(failure.retry_after(Duration::from_millis(200)))
}

/// Switches `follower` to `leader` once it has received a request.
async fn switch_leader(follower: &Server, leader: Option<String>) {
    until(|| !follower.node.executed().is_empty()).await;
    follower.node.follow(leader);
}

#[tokio::test]
async fn what_a_dead_or_deposed_leader_did_not_do_is_done_by_its_successor() {
    let done = || Reply::Answer(Bytes::from(r#"[{"results":[]}]"#));
    let deposed = Server::leading().await;
    deposed.node.script([not_leading()]);
    for old in [dead_url(), deposed.base.clone()] {
        let successor = Server::leading().await;
        successor.node.script([done()]);
        let follower = follower_of(&old).await;
        let asking = tokio::spawn(follower.query(INSERT).send());
        switch_leader(&follower, Some(successor.base.clone())).await;
        assert_eq!(asking.await.unwrap().result(), json!([{"results": []}]));
        let [done] = successor.node.executed().try_into().unwrap();
        if let [refused] = &deposed.node.executed()[..] {
            assert_eq!(
                done.call.request, refused.call.request,
                "it is the same request"
            );
        }
        let names: Vec<_> = follower
            .node
            .executed()
            .iter()
            .map(|e| e.call.request)
            .collect();
        assert_eq!(names, [None, None], "it is handed to the node as it came");
    }
}

#[tokio::test]
async fn follower_that_is_elected_does_itself_what_it_had_passed_on() {
    let follower = Server::replica_of(&dead_url()).await;
    follower.node.set_election_wait(Duration::from_secs(2));
    let answer = Reply::Answer(Bytes::from(r#"[{"results":[]}]"#));
    follower.node.script([Reply::Forward, answer]);
    let asking = tokio::spawn(follower.query(INSERT).send());
    switch_leader(&follower, None).await;
    assert_eq!(asking.await.unwrap().result(), json!([{"results": []}]));
    assert_eq!(follower.node.executed().len(), 2);
}

#[tokio::test]
async fn voter_that_becomes_a_follower_during_a_request_lets_the_leader_say_what_exists() {
    let (voter, leader) = (Server::leading().await, Server::leading().await);
    voter.node.forget_databases();
    voter.node.follow_during_next_request(leader.base.clone());
    let edit = voter.ask(Method::PATCH, &format!("{DATABASES}/{KNOWN}"));
    let got = edit
        .body(r#"{"read_replication":{"mode":"disabled"}}"#)
        .await;
    assert_eq!(got.result()["uuid"], KNOWN);
    assert_eq!(leader.node.edited().len(), 1);
}

#[tokio::test]
async fn follower_that_is_elected_repeats_a_read_that_its_leader_did_not_answer() {
    let leader = upstream(|stream, _| async move { drop(stream) }).await;
    let follower = Server::replica_of(&leader).await;
    follower.node.set_election_wait(Duration::from_secs(2));
    let answer = Reply::Answer(Bytes::from(r#"[{"results":[]}]"#));
    follower.node.script([Reply::Forward, answer]);
    let asking = tokio::spawn(follower.query(r#"{"sql":"select 1"}"#).send());
    switch_leader(&follower, None).await;
    assert_eq!(asking.await.unwrap().result(), json!([{"results": []}]));
    assert_eq!(follower.node.executed().len(), 2);
}

/// Returns a follower whose leader accepts a request and dies before answering, and a successor that replies with `then`.
async fn without_leader(then: Reply) -> (Server, Server) {
    let leader = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let follower = follower_of(&format!("http://{}", leader.local_addr().unwrap())).await;
    let successor = Server::leading().await;
    successor.node.script([then]);
    let (node, next) = (Arc::clone(&follower.node), successor.base.clone());
    tokio::spawn(async move {
        let (mut stream, _) = leader.accept().await.unwrap();
        let mut seen = Vec::new();
        while !seen.ends_with(INSERT.as_bytes()) {
            assert_ne!(stream.read_buf(&mut seen).await.unwrap(), 0);
        }
        node.follow(Some(next));
    });
    (follower, successor)
}

/// The follower must hide the leader's crash from a client that does not retry.
#[tokio::test]
async fn what_may_have_been_done_is_asked_for_again_under_its_name() {
    let name = "11111111-2222-4333-8444-555555555555";
    for named in [true, false] {
        let rows = r#"[{"results":[{"id":1}],"success":true}]"#;
        let (follower, successor) = without_leader(Reply::Repeat(Bytes::from(rows))).await;
        let ask = follower.query(INSERT);
        let ask = if named {
            ask.header("tidemark-request-id", name)
        } else {
            ask
        };
        let got = ask.await;
        assert_eq!(got.result()[0]["results"], json!([{"id": 1}]));
        let [done] = successor.node.executed().try_into().unwrap();
        let done = done
            .call
            .request
            .expect("one is made up where there is none");
        assert_eq!(done == name.parse().unwrap(), named);
    }
}

/// A link that drops only large packets passes the health probes.
#[tokio::test]
async fn write_that_hangs_at_a_replaced_leader_goes_to_its_successor_under_its_id() {
    let (replaced, successor) = (Server::leading().await, Server::leading().await);
    replaced.node.script([Reply::Hang]);
    let follower = follower_of(&replaced.base).await;
    let asking = tokio::spawn(follower.query(INSERT).send());
    until(|| !replaced.node.executed().is_empty()).await;
    follower.node.follow(Some(successor.base.clone()));
    asking.await.unwrap().result();
    let [first] = replaced.node.executed().try_into().unwrap();
    let [second] = successor.node.executed().try_into().unwrap();
    assert_eq!(first.call.request.unwrap(), second.call.request.unwrap());
    let metrics = follower.get("/metrics").await;
    assert!(metrics.text().contains("forwards_abandoned_total 1"));
}

/// A write that may have committed must not be reported as failed.
#[tokio::test]
async fn only_a_success_settles_what_may_have_been_done() {
    let refusal = Reply::Fail(Failure::new(FailureKind::Sql, "no such table: t"));
    let forgotten = Reply::Repeat(Bytes::from_static(b"[]"));
    for then in [refusal, forgotten] {
        let (follower, successor) = without_leader(then).await;
        let got = follower.query(INSERT).await;
        got.failure(424, 7904, "unknown");
        assert_eq!(successor.node.executed().len(), 1);
    }
}

#[tokio::test]
async fn deposed_leader_sends_on_a_write_with_an_id_and_believes_only_a_success() {
    let id = "11111111-2222-4333-8444-555555555555";
    let fail = |kind| Reply::Fail(Failure::new(kind, "it went wrong"));
    let (deposed, successor) = (Server::leading().await, Server::leading().await);
    deposed.node.set_election_wait(Duration::from_secs(2));
    deposed.node.follow(Some(successor.base.clone()));
    deposed.node.script([FailureKind::Unknown; 3].map(fail));
    successor.node.script([fail(FailureKind::Sql)]);

    deposed.query(INSERT).await.failure(424, 7904, "unknown");
    assert!(successor.node.executed().is_empty(), "it had no id");
    let with_id = || deposed.query(INSERT).header("tidemark-request-id", id);
    with_id().await.failure(424, 7904, "unknown");
    with_id().await.result();
    let [_, second] = successor.node.executed().try_into().unwrap();
    assert_eq!(second.call.request, Some(id.parse().unwrap()));
}

/// A request that crashes its node must not be retried until all nodes are down.
#[tokio::test]
async fn request_that_ends_two_leaders_is_not_passed_on_to_a_third() {
    static TAKEN: AtomicUsize = AtomicUsize::new(0);
    let deadly = upstream(|mut stream, asked| async move {
        if asked.starts_with("POST") {
            TAKEN.fetch_add(1, Ordering::Relaxed);
        } else {
            stream.write_all(no_content().as_bytes()).await.unwrap();
        }
    });
    let follower = follower_of(&deadly.await).await;
    let got = follower.query(INSERT).await;
    got.failure(424, 7904, "unknown");
    assert_eq!(TAKEN.load(Ordering::Relaxed), 2);
}

/// If a proxy accepts connections for a dead leader, each retry there is another attempt with an unknown outcome.
#[tokio::test]
async fn node_that_is_gone_behind_a_proxy_is_not_asked_again() {
    static TAKEN: AtomicUsize = AtomicUsize::new(0);
    static LOOKED: AtomicUsize = AtomicUsize::new(0);
    let proxy = upstream(|stream, asked| async move {
        let is_request = asked.starts_with("POST");
        let seen = if is_request { &TAKEN } else { &LOOKED };
        seen.fetch_add(1, Ordering::Relaxed);
        drop(stream);
    });
    let follower = follower_of(&proxy.await).await;
    let asking = tokio::spawn(follower.query(INSERT).send());
    until(|| LOOKED.load(Ordering::Relaxed) >= 3).await;
    let successor = Server::leading().await;
    follower.node.follow(Some(successor.base.clone()));
    asking.await.unwrap().result();
    assert_eq!(TAKEN.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn leader_that_speaks_of_an_outage_is_believed() {
    let leader = Server::leading().await;
    let outage = Failure::new(FailureKind::Unavailable, "no majority");
    leader
        .node
        .script([Reply::Fail(outage.retry_after(Duration::from_secs(1)))]);
    let follower = follower_of(&leader.base).await;
    let got = follower.query(INSERT).await;
    assert_eq!(got.failure(503, 7905, "unavailable"), "no majority");
    assert_eq!(got.header("retry-after"), Some("1"));
    assert_eq!(leader.node.executed().len(), 1);
}

/// Two nodes that each take the other for the leader must not forward in a loop.
#[tokio::test]
async fn search_for_a_leader_ends_and_never_goes_in_circles() {
    let one = follower_of(&dead_url()).await;
    let other = follower_of(&one.base).await;
    one.node.follow(Some(other.base.clone()));
    for server in [&one, &other] {
        server.node.script(std::iter::repeat_n(Reply::Forward, 100));
    }
    let ask = one.query(INSERT).header("tidemark-deadline", "1s");
    ask.await.failure(503, 7905, "unavailable");
    assert!(
        one.node.executed().len() < 20,
        "it pauses between its tries"
    );
    // Each attempt reached the other node once, and was not forwarded again.
    assert!(other.node.executed().len() <= one.node.executed().len());
}
