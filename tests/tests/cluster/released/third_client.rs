//! A program written for the Rust client of the third release (109fcffe): it compiles with this build, and does what it
//! did. It uses the public items that this release added.
//!
//! Like `second_client.rs`, it matches every variant and names every field where a program may.

#![expect(
    clippy::unneeded_wildcard_pattern,
    reason = "a field that is named must still exist"
)]

use std::time::Duration;

use md5::{Digest, Md5};
use tidemark_client::{
    AnswerStream, AuditQuery, CellId, CellRefusal, CellRefusalCode, Change, ChangeEvent,
    ChangeFormat, ChangeSet, ChangeStream, Changes, Client, Column, Connection, Cursor,
    CursorError, DumpOptions, ExactJson, ExportFrom, ExportRequest, HistoryEntry, HistoryQuery,
    ImportRequest, JobReport, JobStatus, LiveAnswer, Moment, MomentError, MoveState, MoveStatus,
    MoveTo, NewDatabase, NodeClient, NodeError, Past, Progress, RawResult, Rejection, RemoveAnswer,
    RemoveRequest, Restored, RevokedToken, Row, SchemaEdit, SchemaEditKind, SessionStart,
    ShortBookmark, Since, TransactionState, TransferAnswer, TransferRequest, TypedRow, Value,
    Watch, WatchEvent,
};
use tidemark_tests::{Cells, wait};

use crate::node_program;

const SELECT: &str = "SELECT n FROM t ORDER BY n";

#[tokio::test(flavor = "multi_thread")]
async fn program_written_for_the_third_release_of_the_client_runs() -> anyhow::Result<()> {
    let cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let builder = || Client::builder(cells.voters[0][0].url());
    let client = builder().build()?;
    let shop = NewDatabase::named("shop").cell(CellId(0));
    assert_eq!(client.create_database(shop).await?.cell, Some(CellId(0)));

    connection(&client).await?;
    changes(&client).await?;
    live_query(&client).await?;
    history(&client).await?;
    let node = builder().build_for_node(wait::SOON)?;
    transfer(&client, &node, cells.directory()).await?;
    operation(&node).await?;
    moves(&client).await
}

async fn connection(client: &Client) -> anyhow::Result<()> {
    let shop = client.database("shop");
    let session = shop.session(SessionStart::Primary);
    let mut connection: Connection = shop.connect();
    connection.set_session(Some(&session));
    let first = ["CREATE TABLE t (n)", "INSERT INTO t VALUES (1)"].map(|sql| shop.prepare(sql));
    let Progress { answers, error, .. } = connection.run(client.new_request_id(), first).await?;
    assert!(answers.results.len() == 2 && error.is_none());
    let mut other = session.connect();
    let undone = ["BEGIN", "INSERT INTO t VALUES (9)"].map(|sql| shop.prepare(sql));
    other.run(client.new_request_id(), undone).await?;
    assert_eq!(other.state(), TransactionState::Open);
    Ok(other.roll_back().await?)
}

async fn changes(client: &Client) -> anyhow::Result<()> {
    let (shop, now) = (
        client.database("shop"),
        client.current_bookmark("shop").await?,
    );
    let wanted: Changes = shop.changes(Since::Snapshot).tables(["t"]).until(now);
    let mut stream: ChangeStream = wanted.await?;
    let mut all = Vec::new();
    while let Some(event) = stream.next().await {
        match event? {
            ChangeEvent::Changes(ChangeSet {
                cursor:
                    Cursor {
                        bookmark: _,
                        inside: _,
                    },
                bookmark,
                ts_ms: _,
                request: _,
                snapshot,
                last: _,
                changes,
                stale: _,
            }) => {
                assert!(snapshot && bookmark == now);
                all.extend(changes);
            }
            ChangeEvent::Heartbeat(cursor) => assert!(cursor.has_reached(&now)),
            ChangeEvent::Stale(reason) => panic!("{reason}"),
        }
    }
    let [Change::Schema { columns, .. }, Change::Read { after, .. }] = &all[..] else {
        panic!("{all:?}");
    };
    let column = Column {
        name: "n".to_owned(),
        declared_type: String::new(),
    };
    assert_eq!(columns, &[column]);
    assert_eq!(after, &Row(vec![("n".to_owned(), Value::Integer(1))]));
    assert_eq!(after.typed::<(i64,)>()?, (1,));
    assert_eq!(serde_json::to_string(&after.get("n").map(ExactJson))?, "1");

    let later = shop.exec("INSERT INTO t VALUES (2)").await?.bookmark;
    let cursor: Result<Cursor, CursorError> = now.to_string().parse();
    let net = shop
        .changes(cursor?)
        .until(later.expect("a bookmark").parse()?)
        .net();
    let mut stream = net
        .format::<serde_json::Value>(ChangeFormat::Debezium)
        .await?;
    let mut rows = Vec::new();
    while let Some(event) = stream.next().await {
        if let ChangeEvent::Changes(set) = event? {
            rows.extend(
                set.changes
                    .iter()
                    .map(|change| change["after"]["n"].clone()),
            );
        }
    }
    assert_eq!(rows, [2]);
    Ok(())
}

async fn live_query(client: &Client) -> anyhow::Result<()> {
    let session = client.database("shop").session(SessionStart::Primary);
    let mut watch: Watch = session
        .watch(session.prepare(SELECT))
        .every(Duration::from_secs(60));
    let answer = match watch.next().await.expect("a first answer")? {
        WatchEvent::Answer(answer) => answer,
        WatchEvent::Stale(reason) => panic!("{reason}"),
    };
    let LiveAnswer {
        columns,
        rows,
        bookmark: _,
        ..
    } = &answer;
    assert!(columns == &["n"] && rows.len() == 2);
    assert_eq!(RawResult::from(answer.clone()).rows.len(), 2);
    assert!(AnswerStream::from(answer).next_result().await?.is_some());
    let mut watch = session.watch(session.prepare(SELECT));
    session.exec("INSERT INTO t VALUES (3)").await?;
    assert_eq!(watch.reach().await?.typed::<i64>()?, [1, 2, 3]);
    Ok(())
}

async fn history(client: &Client) -> anyhow::Result<()> {
    let query = HistoryQuery {
        until: None,
        schema_only: true,
        limit: 10,
    };
    let entries = client.database_history("shop", query).await?;
    let HistoryEntry {
        time,
        bookmark,
        previous_bookmark,
        pages,
        before_undelete,
        schema,
    } = &entries[0];
    assert!(time.ends_with('Z') && bookmark != previous_bookmark && *pages > 0 && !before_undelete);
    let created = SchemaEdit {
        kind: "table".to_owned(),
        name: "t".to_owned(),
        change: SchemaEditKind::Created,
    };
    assert_eq!(schema, &[created]);

    let moment: Result<Moment, MomentError> = "1.1".parse();
    let first = client.find_bookmark("shop", moment?).await?;
    assert_eq!(first, *bookmark);
    let Restored {
        bookmark,
        previous_bookmark,
        ..
    } = client
        .restore_database("shop", Past::Bookmark(first))
        .await?;
    assert_ne!(bookmark, previous_bookmark);

    client.delete_database("shop").await?;
    assert!(
        client.list_deleted_databases().await?[0]
            .deleted_at
            .is_some()
    );
    assert_eq!(client.undelete_database("shop", None).await?.name, "shop");
    Ok(())
}

async fn transfer(
    client: &Client,
    node: &NodeClient,
    folder: &std::path::Path,
) -> anyhow::Result<()> {
    let (script, path) = ("INSERT INTO t VALUES (77);", folder.join("script.sql"));
    std::fs::write(&path, script)?;
    let etag: String = Md5::digest(script)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let (etag, id) = (&etag, client.new_request_id());
    let JobReport {
        upload_url,
        filename,
        ..
    } = node
        .import("shop", ImportRequest::Init { etag }, id)
        .await?;
    let (link, file) = (upload_url.expect("a link"), std::fs::File::open(&path)?);
    node.upload(&link, file, script.len() as u64, |_sent: u64| ())
        .await?;
    let ingest = ImportRequest::Ingest {
        etag,
        filename: filename.as_deref(),
    };
    let mut report = node.import("shop", ingest, id).await?;
    while report.status == Some(JobStatus::Active) {
        let poll = ImportRequest::Poll {
            current_bookmark: report.at_bookmark.as_deref(),
        };
        report = node.import("shop", poll, id).await?;
    }
    assert_eq!(
        (report.status, report.error),
        (Some(JobStatus::Complete), None)
    );

    let options = DumpOptions {
        no_schema: true,
        no_data: false,
        tables: vec!["t".to_owned()],
        keeps_rowids: false,
    };
    let id = client.new_request_id();
    let mut report = node
        .export(
            "shop",
            ExportRequest::Start(&options),
            ExportFrom::Leader,
            id,
        )
        .await?;
    while report.status == Some(JobStatus::Active) {
        let poll = ExportRequest::Poll(report.at_bookmark.as_deref());
        report = node.export("shop", poll, ExportFrom::Leader, id).await?;
    }
    let result = report.result.expect("a result");
    let link = result["signed_url"].as_str().expect("a link");
    node.download(link, &path, |_received: u64, _total: Option<u64>| ())
        .await?;
    assert!(std::fs::read_to_string(&path)?.contains("VALUES(77)"));
    Ok(())
}

async fn operation(node: &NodeClient) -> anyhow::Result<()> {
    node.health().await?;
    node.ready().await?;
    node.cluster_map().await?;
    assert!(node.url().starts_with("http://"));
    let token = RevokedToken {
        id: "lost".to_owned(),
        expires: None,
    };
    assert_eq!(node.revoke_token(&token).await?, token);
    assert_eq!(node.revoked_tokens().await?, [token]);
    let query = AuditQuery {
        limit: 1,
        database: None,
        since_ms: None,
    };
    assert_eq!(
        node.audit_trail::<serde_json::Value>(&query).await?.len(),
        1
    );

    // This client lacks the cluster secret.
    let id = serde_json::from_str("9")?;
    let removed = node
        .remove_member(&RemoveRequest {
            node: id,
            force: false,
        })
        .await;
    let removed = removed.map(|RemoveAnswer { members }| members.len());
    let moved = node
        .transfer_leadership(&TransferRequest { to: Some(id) })
        .await;
    assert!(moved.map(|TransferAnswer { leader }| leader).is_err());
    let posted = node.post_json::<serde_json::Value>("/nowhere", &0).await;
    assert!(posted.is_err_and(|error| !error.may_have_happened()));
    let Err(NodeError::Rejected(rejection)) = removed else {
        panic!("{removed:?}");
    };
    let rejection: Rejection = *rejection;
    assert!(rejection.status() == 401 && rejection.status_line().starts_with("401"));
    assert!(!rejection.is_temporary() && rejection.leader().is_none());
    let _: Vec<String> = rejection.messages();
    let CellRefusal { code, message } = rejection.cell_refusal().expect("a refusal");
    assert!(code == CellRefusalCode::Unauthenticated && rejection.text().contains(&message));
    Ok(())
}

async fn moves(client: &Client) -> anyhow::Result<()> {
    let begun = client.move_database("shop", "WEUR").await?;
    let MoveStatus {
        state,
        cell,
        region,
        to_cell: _,
        to_region: _,
        copied_bytes: _,
        total_bytes: _,
        reason,
    } = client
        .wait_for_move("shop", begun, wait::SOON, |_: &MoveStatus| ())
        .await?;
    assert_eq!(
        (state, cell, region.as_str(), reason),
        (MoveState::Done, CellId(1), "WEUR", None)
    );
    assert_eq!(client.move_status("shop").await?.cell, CellId(1));
    assert_eq!(client.cancel_move("shop").await?.cell, CellId(1));
    client
        .move_database("shop", MoveTo::Cell(CellId(0)))
        .await?;
    Ok(())
}

/// Compiles only while each of these enums has exactly the variants and fields that it had.
const _: () = {
    let _ = |change| match change {
        Change::Create {
            table: _,
            key: _,
            after: _,
        }
        | Change::Update {
            table: _,
            key: _,
            before: _,
            after: _,
        }
        | Change::Delete {
            table: _,
            key: _,
            before: _,
        }
        | Change::Read {
            table: _,
            key: _,
            after: _,
        }
        | Change::Schema {
            table: _,
            before: _,
            after: _,
            columns: _,
            key: _,
            added: _,
        }
        | Change::Rename { table: _, from: _ }
        | Change::Drop { table: _ }
        | Change::Truncate { table: _ }
        | Change::Touched { table: _ }
        | Change::Unknown => (),
    };
    let _ = |since| match since {
        Since::Now | Since::Snapshot | Since::Cursor(_) | Since::Moment(_) => (),
    };
    let _ = |format| match format {
        ChangeFormat::Tidemark | ChangeFormat::Debezium => (),
    };
    let _ = |moment| match moment {
        Moment::Time(_)
        | Moment::Ago(_)
        | Moment::Bookmark(_)
        | Moment::Short(ShortBookmark { epoch: _, seq: _ }) => (),
    };
    let _ = |state| match state {
        MoveState::None
        | MoveState::Queued
        | MoveState::Copying
        | MoveState::Done
        | MoveState::Refused => (),
    };
    let _ = |state| match state {
        TransactionState::Autocommit | TransactionState::Open | TransactionState::Lost => (),
    };
    let _ = |kind| match kind {
        SchemaEditKind::Dropped | SchemaEditKind::Altered | SchemaEditKind::Created => (),
    };
    let _ = |status| match status {
        JobStatus::Active | JobStatus::Complete | JobStatus::Error => (),
    };
    let _ = |from| match from {
        ExportFrom::Leader | ExportFrom::OwnCopy | ExportFrom::Past(_) => (),
    };
    let _ = |request| match request {
        ExportRequest::Start(_) | ExportRequest::Poll(_) => (),
    };
    let _ = |request| match request {
        ImportRequest::Init { etag: _ }
        | ImportRequest::Ingest {
            etag: _,
            filename: _,
        }
        | ImportRequest::Poll {
            current_bookmark: _,
        } => (),
    };
};
