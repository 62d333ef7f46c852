//! A large database of random rows, for the benchmarks of work that should not grow with it.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::{StreamExt, TryStreamExt, stream};
use tidemark_client::{Client, Database, Query};
use tidemark_protocol::Position;
use tidemark_tests::Node;

use crate::server::written_bytes;

pub(crate) const NAME: &str = "large";
/// The longest that one step may take.
pub(crate) const STEP_WAIT: Duration = Duration::from_secs(600);
/// What a row takes in the file: four fill a page.
const ROW_BYTES: u64 = 1024;
/// Rows of one transaction that fills the database.
const FILL_ROWS: usize = 16_384;
/// The time between two polls.
const POLL: Duration = Duration::from_millis(2);
/// A node that writes fewer bytes than this counts as idle.
const QUIET_BYTES: f64 = 1e6;

/// The database. Its first, middle and last row are *marked* with one number, by which answers are checked.
pub(crate) struct Large {
    pub(crate) client: Client,
    pub(crate) database: Database,
    /// The path of `main.db` on the leader.
    pub(crate) file: PathBuf,
    rows: u64,
}

impl Large {
    /// Creates and fills the database. The mark is 0.
    pub(crate) async fn fill(leader: &Node, bytes: u64) -> anyhow::Result<Self> {
        let client = patient_client(leader)?;
        let uuid = client.create_database(NAME).await?.uuid;
        let database = client.database(NAME);
        let table =
            "CREATE TABLE t(id INTEGER PRIMARY KEY, mark INTEGER, value INTEGER, content BLOB)";
        database.exec(table).await?;
        let rows = bytes / ROW_BYTES;
        let insert = async |from: u64| {
            let count = (rows - from).min(FILL_ROWS as u64);
            let sql = format!(
                "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count}) \
                 INSERT INTO t SELECT NULL, 0, 2, randomblob(990) FROM n"
            );
            database.exec(sql).await.map(drop)
        };
        // One transaction runs while the one before it commits.
        let inserts = stream::iter((0..rows).step_by(FILL_ROWS)).map(&insert);
        inserts.buffer_unordered(2).try_collect::<()>().await?;
        let file = leader.database_file(&uuid.to_string());
        Ok(Self {
            client,
            database,
            file,
            rows,
        })
    }

    /// Changes one random row, but not its mark.
    pub(crate) async fn update(&self) -> anyhow::Result<()> {
        let update = self
            .database
            .prepare("UPDATE t SET value = value + 1 WHERE id = ?");
        update
            .bind(i64::try_from(fastrand::u64(1..=self.rows))?)
            .run()
            .await?;
        Ok(())
    }

    /// The SQL that sets the mark.
    pub(crate) fn set_mark(&self, mark: u64) -> String {
        format!("UPDATE t SET mark = {mark} WHERE {}", self.marked())
    }

    /// Fails unless the query that `prepare` makes finds this mark in all three rows.
    pub(crate) async fn check(
        &self,
        mark: u64,
        prepare: impl FnOnce(String) -> Query,
    ) -> anyhow::Result<()> {
        let query = prepare(format!(
            "SELECT group_concat(mark) FROM t WHERE {}",
            self.marked()
        ));
        let found: String = query.first().await?.context("an answer without a row")?;
        anyhow::ensure!(
            found == format!("{mark},{mark},{mark}"),
            "the marks are {found}, expected {mark}"
        );
        Ok(())
    }

    fn marked(&self) -> String {
        format!("id IN (1, {}, {})", self.rows / 2, self.rows)
    }
}

/// A client with a long deadline and a short retry backoff.
pub(crate) fn patient_client(node: &Node) -> anyhow::Result<Client> {
    let builder = Client::builder(node.url()).deadline(Duration::from_secs(120));
    Ok(builder.backoff(POLL, 2 * POLL).build()?)
}

/// The position of a database at the client's node, if that has a copy.
pub(crate) async fn position(client: &Client, name: &str) -> anyhow::Result<Option<Position>> {
    let mut databases = client.node_status().await?.databases.into_iter();
    Ok(databases
        .find(|one| one.name == name)
        .map(|one| one.position))
}

/// Waits until the follower's copy of a database has reached the leader's position.
pub(crate) async fn caught_up(
    leader: &Client,
    follower: &Client,
    name: &str,
) -> anyhow::Result<()> {
    let has_it = async || {
        let at = position(follower, name).await?;
        Ok(at.is_some() && at == position(leader, name).await?)
    };
    until("a node catches up", STEP_WAIT, has_it).await
}

/// Waits until the nodes have written next to nothing for `span`.
pub(crate) async fn quiet(nodes: &[Node], span: Duration) -> anyhow::Result<()> {
    let mut last = (Instant::now(), 0.0);
    until("the nodes stop writing", STEP_WAIT, async || {
        let written = nodes.iter().map(|node| written_bytes(node.pid()));
        let written = written.sum::<anyhow::Result<f64>>()?;
        if written > last.1 + QUIET_BYTES {
            last = (Instant::now(), written);
        }
        Ok(last.0.elapsed() >= span)
    })
    .await
}

/// Polls until a condition holds. The pauses grow, but add at most a hundredth to a long wait.
pub(crate) async fn until(
    what: &str,
    limit: Duration,
    mut holds: impl AsyncFnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    while !holds().await? {
        anyhow::ensure!(
            begun.elapsed() < limit,
            "waited {limit:?} in vain until {what}"
        );
        tokio::time::sleep(POLL.max(begun.elapsed() / 100)).await;
    }
    Ok(())
}
