//! The Rust client's interactive transactions, which use Hrana like libSQL's clients.

use tidemark_client::SessionStart;

use super::wire::with_shop;

/// Two clients increment a counter by read-modify-write. With transactions no update is lost, whichever nodes they use.
#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_decides_within_a_transaction() {
    const STEPS: i64 = 10;
    let (cell, leader) = with_shop().await;
    cell.voters[leader]
        .api()
        .query("shop", "INSERT INTO t VALUES (1, 0)")
        .ok()
        .await;
    let count = async |at: usize| {
        let session = cell
            .client(at)
            .database("shop")
            .session(SessionStart::Primary);
        for _ in 0..STEPS {
            let step = session.transaction(async |transaction| {
                let read = transaction.run(session.prepare("SELECT b FROM t")).await?;
                let next = read.typed::<i64>()?.rows[0] + 1;
                transaction
                    .run(session.prepare("UPDATE t SET b = ?").bind(next))
                    .await?;
                transaction
                    .run(session.prepare("INSERT INTO t VALUES (1, 1)"))
                    .await
                    .expect_err("it is there");
                Ok(())
            });
            step.await.expect("committed");
        }
        let mut dropped = session.begin().await.expect("nobody has one for long");
        dropped
            .run(session.prepare("DELETE FROM t"))
            .await
            .expect("it may");
        drop(dropped);
    };
    tokio::join!(count(leader), count(leader + 1), count(3));
    let session = cell
        .client(0)
        .database("shop")
        .session(SessionStart::Primary);
    let sum: Option<i64> = session
        .prepare("SELECT b FROM t")
        .first()
        .await
        .expect("read");
    assert_eq!(sum, Some(3 * STEPS));
}
