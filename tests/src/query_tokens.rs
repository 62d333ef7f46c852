//! A cluster that accepts tokens for one query, for the tests of reads by GET.

use std::path::PathBuf;

use reqwest::{Method, Url};
use serde_json::Value;
use tempfile::TempDir;

use crate::{Api, Claims, Cluster, Place, QueryClaim, Reply, SigningKey};

/// A primary and a replica with the database `chat`, whose table `messages` has a `room` and a `text`.
#[derive(Debug)]
pub struct QueryTokens {
    /// The nodes.
    pub cluster: Cluster,
    /// The UUID of `chat`.
    pub uuid: String,
    /// The nodes trust this key.
    pub key: SigningKey,
    files: TempDir,
}

impl QueryTokens {
    /// This token allows everything.
    pub const TOKEN: &str = "token-of-the-owner";
    /// The authorization header with `TOKEN`.
    pub const OWNER: (&str, &str) = ("authorization", "Bearer token-of-the-owner");
    /// A query of one room. At first `lobby` has the message `hello`.
    pub const SQL: &str = "SELECT text FROM messages WHERE room = ? ORDER BY rowid";

    /// Starts the nodes with these further flags, and waits until the replica has the first message.
    pub async fn start(program: &str, flags: &[&str]) -> Self {
        let (key, files) = (
            SigningKey::generate(),
            tempfile::tempdir().expect("make a temporary directory"),
        );
        let public = files.path().join("public.pem");
        std::fs::write(&public, key.public_pem()).expect("write the public key");
        let own = [
            "--token",
            Self::TOKEN,
            "--token-key-file",
            public.to_str().expect("a plain path"),
        ];
        let cluster =
            Cluster::with_flags(program, &[Place::near("APAC")], &[&own, flags].concat()).await;
        let mut this = Self {
            cluster,
            uuid: String::new(),
            key,
            files,
        };
        std::fs::write(this.key_file(), this.key.private_pem()).expect("write the private key");
        this.uuid = this.create(serde_json::json!({ "name": "chat" })).await;
        let written = this.write("CREATE TABLE messages (room, text); INSERT INTO messages VALUES ('lobby', 'hello')").await;
        crate::wait::soon("the replica has the message", async || {
            let read = this.cluster.replicas[0]
                .api()
                .query("chat", "SELECT 1")
                .bookmark(&written);
            let reply = read.header(Self::OWNER.0, Self::OWNER.1).ok().await;
            (reply.meta()["served_by_primary"] == false).then_some(())
        })
        .await;
        this
    }

    /// Returns the file with the private key.
    pub fn key_file(&self) -> PathBuf {
        self.files.path().join("private.pem")
    }

    /// Creates a database, and returns its UUID.
    pub async fn create(&self, body: Value) -> String {
        let api = self.cluster.primary.api();
        let reply = api
            .send(
                Method::POST,
                &Api::path(""),
                &[Self::OWNER],
                body.to_string(),
            )
            .await;
        let Reply { json, text, .. } = reply.expect("the node answers");
        json["result"]["uuid"].as_str().expect(&text).to_owned()
    }

    /// Writes to `chat`, and returns the bookmark.
    pub async fn write(&self, sql: &str) -> String {
        let write = self.cluster.primary.api().query("chat", sql);
        write
            .header(Self::OWNER.0, Self::OWNER.1)
            .ok()
            .await
            .bookmark()
    }

    /// Signs a token for a query of `chat`, with these cache lifetimes in seconds.
    pub fn token(&self, sql: &str, max_age: u64, stale_while_revalidate: u64) -> String {
        let claim = QueryClaim {
            max_age,
            stale_while_revalidate,
            ..QueryClaim::new(self.uuid.parse().expect("a UUID"), sql)
        };
        self.key.sign_query(&Claims::default(), &claim)
    }

    /// Returns the path of a read by GET with these parameters.
    pub fn path(database: &str, parameters: &[(&str, &str)]) -> String {
        let url = Url::parse_with_params("http://localhost", parameters).expect("a URL");
        format!(
            "/tidemark/v1/databases/{database}/query?{}",
            url.query().unwrap_or_default()
        )
    }

    /// Returns the path that reads a room of `chat` by [`Self::SQL`], with `more` parameters.
    pub fn room(room: &str, more: &[(&str, &str)]) -> String {
        let params = format!("[\"{room}\"]");
        Self::path(
            "chat",
            &[&[("sql", Self::SQL), ("params", &params)], more].concat(),
        )
    }
}
