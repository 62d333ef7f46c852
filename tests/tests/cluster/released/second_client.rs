//! A program written for the Rust client of the second release (c6b0eee): it compiles with this build, and does what it
//! did. It uses each public item of that release that the program in `client.rs` does not.
//!
//! A program may match every variant of an enum and name every field of a struct, unless the type is `non_exhaustive`. So
//! this one does, and a new variant or field breaks it as it would break them.

use std::time::Duration;

use tidemark_client::{
    AnswerStream, Answers, Client, DatabaseInfo, DatabaseStatus, Delivered, Difference, Error,
    FailureKind, Meta, NewDatabase, NodeStatus, OnMiss, Past, QueryResult, RawResult,
    ReplicaStatus, ReplicationMode, Role, SchemaChange, ServedBy, Session, SessionStart,
    Transaction, UnreadResult, UnreadRows, Value, Verification, Why,
};
use tidemark_tests::{Cluster, Place, wait};

use crate::node_program;

const SELECT: &str = "SELECT n FROM t ORDER BY n";

#[tokio::test(flavor = "multi_thread")]
async fn program_written_for_the_second_release_of_the_client_runs() -> Result<(), Error> {
    let cluster = Cluster::start(node_program(), &[Place::near("APAC")]).await;
    let client = Client::builder(cluster.primary.url()).build()?;
    client.create_database("shop").await?;
    let session = client.database("shop").session(SessionStart::default());
    session
        .exec("CREATE TABLE t (n); INSERT INTO t VALUES (1)")
        .await?;
    let then = session.bookmark().expect("a write leaves a bookmark");

    transactions(&session).await?;
    large_results(&client).await?;
    history(
        &client,
        then.parse().expect("a bookmark names a past state"),
    )
    .await?;
    status(&client).await?;
    errors(&client).await;
    Ok(())
}

async fn transactions(session: &Session) -> Result<(), Error> {
    let insert = |n: i64| session.prepare("INSERT INTO t VALUES (?)").bind(n);
    let mut undone: Transaction = session.begin().await?;
    undone.run(insert(9)).await?;
    undone.roll_back().await?;
    let mut kept = session.begin().await?;
    let RawResult {
        columns,
        rows,
        meta,
        bookmark: _,
    } = kept.run(insert(2)).await?;
    assert!(columns.is_empty() && rows.is_empty() && meta.changes == 1);
    kept.commit().await?;
    let work = async |transaction: &mut Transaction| Ok(transaction.run(insert(3)).await?.meta);
    assert_eq!(session.transaction(work).await?.last_row_id, 3);

    let QueryResult {
        rows,
        meta,
        bookmark,
    } = session.prepare(SELECT).all::<i64>().await?;
    assert_eq!((rows, bookmark), (vec![1, 2, 3], session.bookmark()));
    let Meta {
        served_by,
        served_by_region,
        served_by_primary,
        duration,
        size_after,
        rows_read,
        ..
    } = meta;
    assert!(!served_by.is_empty() && served_by_primary && duration < wait::SOON);
    assert_eq!(
        (served_by_region.as_deref(), size_after),
        (Some("ENAM"), 8192_u64)
    );
    assert!(rows_read >= 3_u64);
    Ok(())
}

async fn large_results(client: &Client) -> Result<(), Error> {
    let shop = client.database("shop");
    let expected = [1, 2, 3].map(|n| vec![Value::Integer(n)]);
    let request = client.new_request_id();
    let batch = shop.batch([shop.prepare(SELECT)]).request_id(request);
    let answers: Answers<UnreadResult> = batch.linearizable().unread().await?;
    let result @ UnreadResult {
        columns,
        meta,
        bookmark,
        ..
    } = &answers.results[0];
    assert!(columns == &["n"] && !meta.changed_db && *bookmark == answers.bookmark);
    let rows: UnreadRows<'_> = result.rows();
    assert_eq!(rows.collect::<Result<Vec<_>, Error>>()?, expected);
    let ServedBy { role, node, .. } = answers.served_by.as_ref().expect("a node");
    assert!(role == "primary" && !node.is_empty() && answers.request == request);
    let Delivered {
        waited,
        staleness: _,
        forwarded,
    } = answers.delivered;
    assert!(waited < wait::SOON && forwarded.is_none());

    let batch = shop.exec(SELECT).max_staleness(Duration::from_secs(9));
    let mut stream: AnswerStream = batch.stream().await?;
    assert_eq!(stream.next_result().await?, Some(vec!["n".to_owned()]));
    let mut rows: Vec<Vec<Value>> = Vec::new();
    while let some @ [_, ..] = stream.next_rows().await?.as_slice() {
        rows.extend_from_slice(some);
    }
    assert_eq!(rows, expected);
    assert_eq!(stream.next_result().await?, None);
    let so_far: &Answers<UnreadResult> = stream.so_far();
    assert_eq!(so_far.results.len(), 1);
    Ok(())
}

async fn history(client: &Client, then: Past) -> Result<(), Error> {
    let shop = client.database("shop");
    assert_eq!(shop.prepare(SELECT).at(then).all::<i64>().await?.rows, [1]);
    assert_eq!(shop.exec(SELECT).at(then).await?.results[0].rows.len(), 1);

    let lost = Difference {
        kind: "table".to_owned(),
        name: "t".to_owned(),
        schema: SchemaChange::Same,
        rows_only_now: 2,
        rows_only_then: 0,
        rows_changed: 0,
    };
    assert_eq!(client.preview_restore("shop", then).await?, [lost]);

    let branch = client.branch_database("shop", "then", Some(then)).await?;
    assert_eq!((branch.name.as_str(), branch.num_tables), ("then", Some(1)));
    let read = client.database("then").prepare(SELECT).all::<i64>().await?;
    assert_eq!(read.rows, [1]);
    let DatabaseInfo {
        created_at,
        file_size,
        running_in_region,
        jurisdiction,
        ..
    } = client.describe_database("then").await?;
    assert!(created_at.ends_with('Z') && file_size == Some(8192) && jurisdiction.is_none());
    assert_eq!(running_in_region.as_deref(), Some("ENAM"));
    Ok(())
}

async fn status(client: &Client) -> Result<(), Error> {
    let NodeStatus {
        node,
        role,
        region,
        leading,
        term: _,
        primary_url: _,
        databases,
        replicas,
        cell: _,
    } = wait::soon("the replica follows", async || {
        client
            .node_status()
            .await
            .ok()
            .filter(|status| !status.replicas.is_empty())
    })
    .await;
    assert!(role == Role::Primary && leading && region.to_string() == "ENAM");
    let ReplicaStatus {
        node: other,
        region,
        databases: _,
        behind: _,
        confirm_lag_ms: _,
        url: _,
        round_trip_us: _,
    } = &replicas[0];
    assert!(*other != node && region.to_string() == "APAC");

    let shop = databases.iter().find(|database| database.name == "shop");
    let DatabaseStatus {
        uuid,
        name: _,
        position: listed,
        damaged,
    } = shop.expect("the database is listed");
    let Verification {
        position,
        computed: _,
        pages,
        intact,
    } = client.verify_database(&uuid.to_string()).await?;
    assert!(position == *listed && pages == 2 && intact && damaged.is_none());
    Ok(())
}

async fn errors(client: &Client) {
    // The cell is in North America.
    let abroad = NewDatabase::named("abroad").jurisdiction("eu");
    let refused = client.create_database(abroad).await;
    assert!(matches!(refused, Err(Error::Failed { .. })), "{refused:?}");
    let misread = client
        .database("shop")
        .prepare("SELECT 'a'")
        .all::<i64>()
        .await;
    assert!(matches!(misread, Err(Error::Decode { reason }) if !reason.is_empty()));
    let unsound = Client::builder("https://127.0.0.1:1")
        .root_certificates("no PEM")
        .build();
    assert!(matches!(unsound, Err(Error::Config { reason }) if !reason.is_empty()));
    let unknown = Error::Unknown {
        request: client.new_request_id(),
        reason: "contact was lost".to_owned(),
    };
    assert_eq!(unknown.kind(), Some(FailureKind::Unknown));
}

/// Compiles only while each of these enums has exactly the variants that it had, and `FailureKind` at least those.
const _: () = {
    let _ = |past| match past {
        Past::Time(0_u64..) | Past::Bookmark(_) => (),
    };
    let _ = |change| match change {
        SchemaChange::Same
        | SchemaChange::Changed
        | SchemaChange::OnlyNow
        | SchemaChange::OnlyThen => (),
    };
    let _ = |role| match role {
        Role::Primary | Role::Replica => (),
    };
    let _ = |mode| match mode {
        ReplicationMode::Auto | ReplicationMode::Disabled => (),
    };
    let _ = |rule| match rule {
        OnMiss::Forward | OnMiss::Stale | OnMiss::Error => (),
    };
    let _ = |start| match start {
        SessionStart::Unconstrained | SessionStart::Primary | SessionStart::Bookmark(_) => (),
    };
    let _ = |value| match value {
        Value::Null | Value::Integer(_) | Value::Real(_) | Value::Text(_) | Value::Blob(_) => (),
    };
    let _ = |why| match why {
        Why::Contract
        | Why::Write
        | Why::Behind
        | Why::Predicted
        | Why::UnknownDatabase
        | Why::Bookmark
        | Why::Unreadable
        | Why::Sql
        | Why::NotLeading => (),
    };
    let _ = [
        FailureKind::BadRequest,
        FailureKind::Sql,
        FailureKind::BadBookmark,
        FailureKind::LostBookmark,
        FailureKind::NoDatabase,
        FailureKind::DatabaseExists,
        FailureKind::Unauthenticated,
        FailureKind::Forbidden,
        FailureKind::TooLarge,
        FailureKind::Stale,
        FailureKind::Deadline,
        FailureKind::Overloaded,
        FailureKind::Unavailable,
        FailureKind::Damaged,
        FailureKind::Unknown,
        FailureKind::Internal,
    ];
};
