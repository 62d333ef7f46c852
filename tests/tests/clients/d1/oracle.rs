//! The same requests to the D1 that workerd has bundled and to a Tidemark node: every difference must be documented.
//!
//! Both speak the protocol of a Worker's binding, so that answers are compared as they are on the wire: rows, column names, value
//! forms, every counter of `meta`, and error texts to the letter. The requests are in `corpus/`, in files by subject; each heading
//! there is a new database on either side. What differs on purpose is marked there and explained in `oracle/differences.md`, which
//! has both answers: one that is not listed fails the test, and so does a listed one that is gone or has changed. With
//! `TIDEMARK_BLESS=1` the lists in the document are regenerated; the reasons are written by hand. A recurring difference covered by a
//! rule ([`compare::Difference::rule`]) needs no mark: for each rule, the document has the first answers and the number of the
//! others.

mod bundled;
mod compare;
mod corpus;
mod document;

use reqwest::Method;
use serde_json::Value;
use tidemark_tests::{Api, Cluster, wait};

use self::bundled::Bundled;
use self::corpus::{Corpus, Request};
use self::document::{Differences, Document};
use super::worker::WORKERD;
use crate::{node_program, npm};

/// Sends a request to D1 or to Tidemark, and returns the JSON response.
async fn ask(api: &Api, database: &str, request: &Request) -> Value {
    let path = format!("/d1/{database}{}", request.endpoint.path());
    let sent = api.send(Method::POST, &path, &[], request.body.clone());
    let reply = sent.await.expect("an answer");
    assert!(!reply.json.is_null(), "{}: {}", request.text, reply.text);
    reply.json
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_are_those_of_the_bundled_d1_but_for_what_is_listed() {
    let Some(workerd) = npm::workerd(WORKERD).await else {
        return;
    };
    let corpus = Corpus::read();
    let bundled = Bundled::start(&workerd, &corpus).await;
    let cluster = Cluster::with_flags(node_program(), &[], &["--sql-limits", "d1"]).await;
    let tidemark = cluster.primary.api();

    let mut found = Differences::default();
    for group in &corpus.groups {
        tidemark.create(&group.database).await;
        let as_d1 = "PRAGMA double_quoted_strings = ON";
        tidemark.query(&group.database, as_d1).ok().await;
        for request in &group.requests {
            let theirs = ask(bundled.api(), &group.database, request).await;
            let ours = ask(&tidemark, &group.database, request).await;
            let differences = compare::differences(&theirs, &ours);
            found.note(group, request, differences);
        }
    }
    found.assert_listed();
    Document::read().assert_matches(&found);
    cluster.verified(wait::SOON).await;
    eprintln!("{} requests", corpus.len());
}
