//! A program written for the first release of the Rust client: it compiles with this build, and does what it did. Every public
//! item of that release is used here once; what is added later belongs elsewhere.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tidemark_client::{
    ACCOUNT_DEFAULT, ANSWER_BYTES_MAX_DEFAULT, Answers, BACKOFF_MAX_DEFAULT, BACKOFF_MIN_DEFAULT,
    Batch, CONNECT_WAIT_DEFAULT, Client, ClientBuilder, Database, DatabaseInfo, DatabaseStatus,
    Delivered, Error, ExactJson, FailureKind, KnownNode, LOOK_EVERY_DEFAULT, Meta, NewDatabase,
    NodeStatus, OnMiss, Outcome, Query, QueryResult, RawResult, ReadReplication, ReplicaStatus,
    ReplicationMode, RequestId, Role, ServedBy, Session, SessionStart, Statement, Value,
    Verification, Why,
};
use tidemark_tests::{Cluster, Place};

use crate::node_program;

#[derive(Deserialize, PartialEq, Debug)]
struct Song {
    title: String,
    plays: i64,
    cover: Option<Vec<u8>>,
}

#[tokio::test(flavor = "multi_thread")]
async fn program_written_for_0_1_0_of_the_client_runs() {
    let cluster = Cluster::start(node_program(), &[Place::near("APAC")]).await;
    let (first, second) = (cluster.primary.url(), cluster.replicas[0].url());
    let builder: ClientBuilder = Client::builder(first)
        .url(second)
        .token("any")
        .account(ACCOUNT_DEFAULT)
        .deadline(Duration::from_secs(30))
        .connect_wait(CONNECT_WAIT_DEFAULT)
        .on_miss(OnMiss::Forward)
        .backoff(BACKOFF_MIN_DEFAULT, BACKOFF_MAX_DEFAULT)
        .answer_bytes_max(ANSWER_BYTES_MAX_DEFAULT)
        .look_every(LOOK_EVERY_DEFAULT);
    let client: Client = builder.build().expect("the settings are sound");
    administers(&client).await.expect("databases are managed");
    queries(&client).await.expect("statements run");
    let near = Client::builder(cluster.primary.url()).nearest().build();
    let near = near.expect("a client");
    let seen: Vec<KnownNode> = near.look_around().await;
    assert_eq!(near.known_nodes().len(), seen.len());
    let KnownNode {
        url,
        region,
        role,
        round_trip,
        fit,
        asked,
        ..
    } = seen
        .iter()
        .find(|node| node.role == Some(Role::Primary))
        .expect("the primary is known");
    assert!(*url == cluster.primary.url() && region.is_some() && role.is_some());
    assert!(round_trip.is_some() && *fit);
    // Which of the two is nearer is chance.
    let is_other_asked = |node: &KnownNode| node.url != *url && node.asked;
    assert_ne!(*asked, seen.iter().any(is_other_asked));
}

async fn administers(client: &Client) -> Result<(), Error> {
    let new = NewDatabase::named("alone")
        .location_hint("weur")
        .replicated(false);
    let made: DatabaseInfo = client.create_database(new).await?;
    let mode = ReplicationMode::Disabled;
    assert_eq!(made.read_replication, Some(ReadReplication { mode }));
    assert_eq!(made.primary_location_hint.as_deref(), Some("weur"));
    client.create_database("songs").await?;
    assert_eq!(client.list_databases().await?.len(), 2);
    assert_eq!(client.describe_database("alone").await?.uuid, made.uuid);
    client.delete_database("alone").await?;

    let status: NodeStatus = client.node_status().await?;
    let databases: &Vec<DatabaseStatus> = &status.databases;
    let replicas: &Vec<ReplicaStatus> = &status.replicas;
    assert!(status.leading && databases.len() == 2 && replicas.len() <= 1);
    let verified: Verification = client.verify_database("songs").await?;
    assert!(verified.intact);
    Ok(())
}

async fn queries(client: &Client) -> Result<(), Error> {
    let database: Database = client.database("songs");
    assert_eq!(database.name(), "songs");
    let made: Answers = database
        .exec("CREATE TABLE songs (title TEXT UNIQUE, plays INTEGER, cover BLOB)")
        .await?;
    let from = made.bookmark.clone().expect("a bookmark");
    let session: Session = database.session(SessionStart::Bookmark(from));
    for start in [SessionStart::Unconstrained, SessionStart::Primary] {
        assert_eq!(database.session(start).bookmark(), None);
    }

    let request: RequestId = client.new_request_id();
    let insert = || -> Query {
        session
            .prepare("INSERT INTO songs VALUES (?, ?, ?)")
            .bind("Feeling Good")
            .bind_all([Value::Integer(i64::MAX), Value::Blob(vec![0, 255])])
            .deadline(Duration::from_secs(20))
            .on_miss(OnMiss::Error)
            .request_id(request)
    };
    let Outcome { meta, bookmark } = insert().run().await?;
    let Meta {
        changes,
        last_row_id,
        changed_db,
        rows_written,
        ..
    } = meta;
    assert_eq!((changes, last_row_id, changed_db), (1, 1, true));
    assert!(rows_written > 0 && bookmark == session.bookmark());
    insert().run().await?; // counts once

    let select = || session.prepare("SELECT title, plays, cover FROM songs");
    let found: QueryResult<Song> = select().linearizable().all().await?;
    let song = Song {
        title: "Feeling Good".to_owned(),
        plays: i64::MAX,
        cover: Some(vec![0, 255]),
    };
    assert_eq!(found.rows, [song]);
    let title: Option<String> = select().first_column("title").await?;
    assert_eq!(title.as_deref(), Some("Feeling Good"));
    let first: Option<(String, i64, Vec<u8>)> = select().first().await?;
    assert!(first.is_some());
    let raw: RawResult = select().max_staleness(Duration::from_secs(9)).raw().await?;
    assert_eq!(raw.columns, ["title", "plays", "cover"]);
    let exact = serde_json::to_string(&ExactJson(&raw.rows[0][2])).expect("JSON");
    assert_eq!(exact, r#"{"base64":"AP8="}"#);
    assert_eq!(raw.typed::<Song>()?.rows.len(), 1);

    let statement = Statement {
        sql: "UPDATE songs SET plays = 1".to_owned(),
        params: Vec::new(),
    };
    let batch: Batch = session
        .batch([statement, select().into()])
        .deadline(Duration::from_secs(20))
        .on_miss(OnMiss::Forward)
        .request_id(client.new_request_id());
    let answers = batch.await?;
    let served_by: &ServedBy = answers.served_by.as_ref().expect("a node");
    assert_eq!(
        (served_by.region.as_str(), answers.repeated),
        ("ENAM", false)
    );
    assert!(answers.attempts >= 1 && answers.results.len() == 2);
    let delivered: &Delivered = &answers.delivered;
    assert!(matches!(delivered.forwarded, None | Some(Why::Write)));

    let twice = session.prepare("INSERT INTO songs (title) VALUES ('Feeling Good')");
    let refused = twice.run().await.expect_err("the title is unique");
    assert_eq!(refused.kind(), Some(FailureKind::Sql));
    assert!(!refused.may_have_happened());
    let Error::Failed {
        message,
        code,
        retry_after,
        ..
    } = refused
    else {
        panic!("{refused}");
    };
    assert!(message.contains("UNIQUE") && code > 0 && retry_after.is_none());
    let random: Arc<dyn tidemark_protocol::env::Random> = Arc::new(Same);
    let dull = Client::builder("http://127.0.0.1:1")
        .random(random)
        .build()?;
    assert_eq!(dull.new_request_id(), dull.new_request_id());
    Ok(())
}

#[derive(Debug)]
struct Same;

impl tidemark_protocol::env::Random for Same {
    fn bytes16(&self) -> [u8; 16] {
        [7; 16]
    }
}
