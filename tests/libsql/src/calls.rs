//! Every call of a remote connection.

use anyhow::{Context, Result};
use libsql::{Connection, TransactionBehavior, Value, named_params};

use crate::rows;

pub(crate) async fn all(remote: &Connection) -> Result<()> {
    remote
        .execute_batch(
            "DROP TABLE IF EXISTS calls; CREATE TABLE calls (id INTEGER PRIMARY KEY, v UNIQUE)",
        )
        .await?;
    values(remote).await?;
    errors(remote).await?;
    transactions(remote).await
}

async fn values(remote: &Connection) -> Result<()> {
    let values = [
        Value::Null,
        i64::MAX.into(),
        i64::MIN.into(),
        0.1.into(),
        "Grüße 🌊".into(),
        vec![0_u8, 255].into(),
    ];
    for (id, value) in (1_i64..).zip(values) {
        let changed = remote
            .execute("INSERT INTO calls (v) VALUES (?)", [value.clone()])
            .await?;
        assert_eq!((changed, remote.last_insert_rowid()), (1, id));
        let read = remote.prepare("SELECT v FROM calls WHERE id = :id").await?;
        let row = read
            .query(named_params! { ":id": id })
            .await?
            .next()
            .await?
            .context("a row")?;
        assert_eq!((row.column_name(0), row.get_value(0)?), (Some("v"), value));
    }
    Ok(())
}

async fn errors(remote: &Connection) -> Result<()> {
    for (sql, code) in [
        ("INSERT INTO calls (v) VALUES (0.1)", "SQLITE_CONSTRAINT"),
        ("DELETE FROM nowhere", "no such table"),
    ] {
        let error = remote.execute(sql, ()).await.expect_err(sql).to_string();
        assert!(error.contains(code), "{error}");
    }
    let broken = "DELETE FROM calls; INSERT INTO calls (v) VALUES (1), (1)";
    assert!(remote.execute_transactional_batch(broken).await.is_err());
    assert_eq!(rows(remote, "SELECT * FROM calls").await?.len(), 6);
    remote
        .execute_transactional_batch("DELETE FROM calls; ALTER TABLE calls ADD COLUMN w")
        .await?;
    assert_eq!(rows(remote, "SELECT w FROM calls").await?.len(), 0);
    Ok(())
}

async fn transactions(remote: &Connection) -> Result<()> {
    let read = "SELECT v FROM calls";
    let undone = remote.transaction().await?;
    undone
        .execute("INSERT INTO calls (v) VALUES ('undone')", ())
        .await?;
    assert_eq!(rows(&undone, read).await?, [["undone".into()]]);
    undone.rollback().await?;

    let kept = remote
        .transaction_with_behavior(TransactionBehavior::Immediate)
        .await?;
    for sql in [
        "INSERT INTO calls (v) VALUES ('kept')",
        "SAVEPOINT s",
        "DELETE FROM calls",
        "ROLLBACK TO s",
    ] {
        kept.execute(sql, ()).await?;
    }
    kept.commit().await?;

    let reading = remote
        .transaction_with_behavior(TransactionBehavior::ReadOnly)
        .await?;
    assert_eq!(rows(&reading, read).await?, [["kept".into()]]);
    let refused = reading
        .execute("DELETE FROM calls", ())
        .await
        .expect_err("it only reads");
    assert!(refused.to_string().contains("SQLITE_READONLY"), "{refused}");
    Ok(reading.rollback().await?)
}
