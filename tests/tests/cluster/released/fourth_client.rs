//! A program written for the Rust client of the fourth release (ee516988): it compiles with this build, and does what it
//! did. It uses the public items that this release added.
//!
//! Like `second_client.rs`, it matches every variant and names every field where a program may.

#![expect(
    clippy::unneeded_wildcard_pattern,
    reason = "a field that is named must still exist"
)]

use tidemark_client::{
    Branches, CellId, ChangeEvent, Client, DatabaseAccess, DatabaseLoad, DatabaseUsage, Erasure,
    Load, LoadOrder, LoadReport, MatchedDatabase, Meta, MoveReport, MoveState, NamedDatabase,
    NewDatabase, NodeClient, Outcome, Past, Remains, Since, Usage, UsageOfDay,
};
use tidemark_tests::{Cells, Issuer, wait};

use crate::node_program;

#[tokio::test(flavor = "multi_thread")]
async fn program_written_for_the_fourth_release_of_the_client_runs() -> anyhow::Result<()> {
    let (issuer, regions) = (Issuer::of_one_app(), [("ENAM", 1), ("WEUR", 1)]);
    let [apps, token] = issuer.flags();
    let cells = Cells::with_flags(node_program(), &regions, &[&apps, &token]).await;
    let builder = || Client::builder(cells.voters[0][0].url()).token(Issuer::OWNER_TOKEN);
    let (client, node) = (builder().build()?, builder().build_for_node(wait::SOON)?);
    tenant(&client).await?;
    history(&client).await?;
    operation(&node).await?;
    erasure(&client, &node).await
}

async fn tenant(client: &Client) -> anyhow::Result<()> {
    client
        .create_database(NewDatabase::named("template"))
        .await?;
    let script = "BEGIN; CREATE TABLE t (n); INSERT INTO t VALUES (1); COMMIT;";
    let _: Outcome = client.run_script("template", script).await?;
    let shop = NewDatabase::named("shop").template("template");
    let shop = client.create_database(shop.size_limit(1 << 20)).await?;
    assert_eq!(shop.size_limit, Some(1 << 20));
    let shop = client.set_size_limit("shop", Some(2 << 20)).await?;
    assert_eq!(shop.size_limit, Some(2 << 20));
    let shop = client.set_access("shop", DatabaseAccess::Read).await?;
    assert_eq!(shop.access.map(DatabaseAccess::name), Some("read"));

    let matched = client.list_matching_databases("sh*").await?;
    let [
        MatchedDatabase {
            uuid: _,
            name,
            cell,
            is_being_created,
        },
    ] = &matched[..]
    else {
        panic!("{matched:?}");
    };
    assert!(name == "shop" && *cell == CellId(0) && !is_being_created);
    let MoveReport { status, changed_at } = client.last_move("shop").await?;
    assert_eq!((status.state, changed_at), (MoveState::None, None));
    Ok(())
}

async fn history(client: &Client) -> anyhow::Result<()> {
    let shop = client.database("shop");
    let mut stream = shop.changes(Since::Snapshot).part_bytes(1 << 20).await?;
    let event = stream.next().await.expect("the snapshot")?;
    assert!(matches!(event, ChangeEvent::Changes(set) if set.snapshot));
    drop(stream);

    let first = client.current_bookmark("shop").await?;
    shop.exec("INSERT INTO t VALUES (2)").await?;
    let restore = |newest| client.restore_database_if("shop", Past::Bookmark(first), newest);
    assert!(restore(first).await.is_err());
    restore(client.current_bookmark("shop").await?).await?;

    assert_eq!(client.delete_database_with_warnings("shop").await?, [""; 0]);
    let (shop, warnings) = client.undelete_database_with_warnings("shop", None).await?;
    assert!(shop.name == "shop" && warnings.is_empty());
    Ok(())
}

async fn operation(node: &NodeClient) -> anyhow::Result<()> {
    let LoadReport {
        duration_ms,
        total_count,
        databases,
    } = node.measure_load(1, LoadOrder::Processor, 10).await?;
    assert!(duration_ms > 0 && databases.len() == total_count);

    let UsageOfDay {
        node: _,
        day,
        next_day: _,
        databases,
    } = node.usage(None).await?;
    let mut sum = Usage::default();
    for DatabaseUsage {
        uuid: _,
        name: _,
        regions,
    } in databases
    {
        regions.iter().for_each(|(_, usage)| sum.add(usage));
    }
    assert!(day.is_some() && sum.writes > 0);

    assert!(node.known_replicas().await?.is_empty());
    Ok(())
}

async fn erasure(client: &Client, node: &NodeClient) -> anyhow::Result<()> {
    assert!(!client.find_erasure("shop").await?.is_erased);
    let erasure = client.erase_database("shop", Some(Branches::Erase)).await?;
    let Erasure {
        database: database @ NamedDatabase { name, uuid, .. },
        is_erased,
        erased,
        branches,
        namesakes: _,
        created_ms: _,
        deleted_ms: _,
        local_ids: _,
        ..
    } = &erasure;
    assert!(name == "shop" && *is_erased && !erased.is_empty() && branches.is_empty());
    assert_eq!(
        &Erasure::of(NamedDatabase::new(*uuid, name)).database,
        database
    );
    let Remains {
        node, places: _, ..
    } = node.remove_remains(&erasure).await?;
    assert!(!node.is_empty());
    Ok(())
}

/// Compiles only while these items have the variants, fields and types that they had.
const _: () = {
    let _ = |access| match access {
        DatabaseAccess::Full | DatabaseAccess::Read | DatabaseAccess::None => (),
    };
    let _ = |branches| match branches {
        Branches::Erase | Branches::Keep => (),
    };
    let _ = |DatabaseLoad {
                 uuid: _,
                 name: _,
                 load,
             }|
     -> [[u64; 3]; 5] {
        [
            LoadOrder::Rows,
            LoadOrder::Requests,
            LoadOrder::Refusals,
            LoadOrder::Wait,
            LoadOrder::Bytes,
        ]
        .map(|order| load.rank(order))
    };
    let _ = |it: Load| -> [u64; 7] {
        [
            it.processor_us,
            it.rows_read,
            it.rows_written,
            it.requests,
            it.refusals,
            it.wait_us,
            it.bytes_sent,
        ]
    };
    let _ = |it: Usage| -> [u64; 7] {
        [
            it.reads,
            it.writes,
            it.failures,
            it.rows_read,
            it.rows_written,
            it.bytes_sent,
            it.sql_us,
        ]
    };
    let _ = |meta: Meta| -> Vec<String> { meta.double_quoted_strings };
    let _ = |node: NodeClient| async move {
        let replica = node.known_replicas().await?.remove(0);
        let _ = (replica.region, replica.url, replica.unlisted);
        node.forget_replica(replica.node).await
    };
};
