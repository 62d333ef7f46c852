//! A program written for the Rust client of the fifth release (b5958142): it compiles with this build, and does what it
//! did. It uses the public items that this release added.
//!
//! Like `second_client.rs`, it matches every variant and names every field where a program may.

use std::sync::Arc;
use std::time::SystemTime;

use tidemark_client::{
    Bookmark, ChangeKind, ChangedTable, Client, CompareQuery, Comparison, DatabaseInfo,
    FoundTransaction, HistoryGap, HistorySearch, IndexAdvice, Moment, NewDatabase,
    ObjectDifference, Past, Reads, Rejection, Remains, RestoreChanges, RowCounts, RowDifference,
    SearchResult, SuggestedIndex,
};
use tidemark_protocol::env::Clock;
use tidemark_tests::{Cells, wait};

use crate::node_program;

const DELETED: RowCounts = RowCounts {
    inserted: 0,
    updated: 0,
    deleted: 2,
    uncounted_updates: false,
};

struct WallClock;

impl Clock for WallClock {
    fn unix_ms(&self) -> u64 {
        let elapsed = SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970");
        elapsed.as_millis().try_into().expect("a time of 64 bits")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn program_written_for_the_fifth_release_of_the_client_runs() -> anyhow::Result<()> {
    let cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let builder = || Client::builder(cells.voters[0][0].url()).clock(Arc::new(WallClock));
    let (client, node) = (builder().build()?, builder().build_for_node(wait::SOON)?);
    assert_eq!(node.ready_with_broken_links().await?, None);
    let _: fn(&Rejection) -> Option<&str> = Rejection::broken_links;
    let _: fn(Remains) -> Option<String> = |remains| remains.backup;

    settings(&client).await?;
    let shop = client.database("shop");
    let fill = "CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 1), (2, 2)";
    shop.exec(fill).await?;
    advice(&client).await?;
    let before = client.current_bookmark("shop").await?;
    assert!(shop.exec("DELETE FROM t").read_only().await.is_err());
    assert!(
        shop.prepare("DELETE FROM t")
            .read_only()
            .run()
            .await
            .is_err()
    );
    shop.exec("DELETE FROM t").await?;
    search(&client, before).await?;
    comparison(&client, before).await?;

    client.set_delete_protection("shop", false).await?;
    client.delete_database("shop").await?;
    assert_eq!(client.list_deleted_databases_named("shop").await?.len(), 1);
    Ok(())
}

async fn settings(client: &Client) -> anyhow::Result<()> {
    let shop = NewDatabase::named("shop").reads(Reads::Fresh);
    let shop = client.create_database(shop).await?;
    assert_eq!(shop.reads.map(Reads::name), Some("fresh"));
    for reads in [Reads::Global, Reads::Fresh, Reads::Session] {
        let shop = client.set_reads("shop", reads).await?;
        assert_eq!(shop.reads, reads.unless_default());
    }
    client.set_drop_protection("shop", true).await?;
    let DatabaseInfo {
        default_size_limit,
        used_size,
        parent,
        delete_protection,
        drop_protection,
        ..
    } = client.set_delete_protection("shop", true).await?;
    let _: [Option<u64>; 2] = [default_size_limit, used_size];
    assert!(delete_protection && drop_protection);
    assert_eq!(parent, None::<String>);
    Ok(())
}

async fn advice(client: &Client) -> anyhow::Result<()> {
    let sql = "SELECT id FROM t WHERE n = 1";
    let IndexAdvice {
        plan: before,
        suggestions,
    } = client.suggest_indexes("shop", sql).await?;
    let [
        SuggestedIndex {
            table,
            statement,
            plan,
        },
    ] = &suggestions[..]
    else {
        panic!("{suggestions:?}");
    };
    assert!(table == "t" && statement.starts_with("CREATE INDEX") && *plan != before);
    Ok(())
}

async fn search(client: &Client, before: Bookmark) -> anyhow::Result<()> {
    let kind: ChangeKind = "delete".parse().map_err(anyhow::Error::msg)?;
    match kind {
        ChangeKind::Delete => assert_eq!(kind.to_string(), "delete"),
        ChangeKind::Insert | ChangeKind::Update | ChangeKind::Schema => panic!("{kind}"),
    }
    let search = HistorySearch {
        until: None,
        table: Some("t".to_owned()),
        kind: Some(kind),
        min_rows: 2,
        limit: HistorySearch::default().limit,
        search: 100,
    };
    let SearchResult {
        transactions,
        searched,
        searched_back_to,
        next,
        gaps,
    } = client.search_history("shop", &search).await?;
    assert!(searched == 2 && searched_back_to.is_some() && next.is_none() && gaps.is_empty());
    let [
        found @ FoundTransaction {
            entry,
            tables,
            abandoned,
        },
    ] = &transactions[..]
    else {
        panic!("{transactions:?}");
    };
    let changed = ChangedTable {
        name: "t".to_owned(),
        rows: Some(DELETED),
    };
    assert!(*tables == Some(vec![changed]) && !abandoned && entry.previous_bookmark == before);
    assert!(search.filters_rows() && search.matches(found));
    assert_eq!(FoundTransaction::from(entry.clone()).tables, None);
    let (from, to) = (before, entry.bookmark);
    assert_eq!(HistoryGap::between(from, to), Some(HistoryGap { from, to }));
    Ok(())
}

async fn comparison(client: &Client, before: Bookmark) -> anyhow::Result<()> {
    let query = CompareQuery {
        from_database: None,
        from: Some(Moment::Bookmark(before)),
        to: CompareQuery::default().to,
        table: None,
        rows: 1,
    };
    let Comparison {
        from_database,
        from_bookmark,
        to_bookmark,
        differences,
    } = client.compare_states("shop", &query).await?;
    assert!(from_database == "shop" && from_bookmark == before && to_bookmark != before);
    let values = ["id", "n"].map(|column| (column.to_owned(), "1".to_owned()));
    let expected = ObjectDifference {
        kind: "table".to_owned(),
        name: "t".to_owned(),
        schema: None,
        sql_before: None,
        sql_after: None,
        counts: DELETED,
        uncounted: false,
        rows: vec![RowDifference {
            key: "\"id\" = 1".to_owned(),
            before: Some(values.into()),
            after: None,
        }],
    };
    assert_eq!(
        expected.known_counts(),
        [Some(0), Some(0), Some(DELETED.total())]
    );
    assert!(!expected.differs_only_in_index());
    assert_eq!(differences, [expected]);

    let changes = client
        .restore_changes("shop", Past::Bookmark(before))
        .await?;
    let RestoreChanges {
        differences,
        uncounted,
        uncounted_updates,
        ..
    } = &changes;
    assert!(uncounted.is_empty() && uncounted_updates.is_empty());
    assert_eq!(
        changes.known_counts(&differences[0]),
        [Some(0), Some(2), Some(0)]
    );
    Ok(())
}
