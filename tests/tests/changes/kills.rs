//! Consumers and live queries under writes, while leaders and replicas are killed. `TIDEMARK_ROUNDS` sets the number of kills.
//!
//! Each transaction adds one to a counter. So a lost, repeated or merged transaction shows at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fastrand::Rng;
use tidemark_checker::Mirror;
use tidemark_client::{
    Bookmark, ChangeEvent, ChangeSet, ChangeStream, Client, Database, Past, SessionStart, Since,
    Value, WatchEvent,
};
use tidemark_tests::{Cell, Layout, Seed, rounds, wait};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::node_program;

/// `wide` does not fit one message, so a snapshot and an update of it come in parts.
const SCHEMA: &str = "
    CREATE TABLE counter (n INTEGER);
    INSERT INTO counter VALUES (0);
    CREATE TABLE log (n INTEGER PRIMARY KEY, noise BLOB);
    CREATE TABLE wide (id INTEGER PRIMARY KEY, version INTEGER, padding TEXT);
    WITH RECURSIVE ids (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM ids WHERE id < 24)
    INSERT INTO wide SELECT id, 0, hex(zeroblob(25000)) FROM ids";
const WRITE: &str = "
    UPDATE counter SET n = n + 1;
    INSERT INTO log SELECT n, randomblob(100) FROM counter;
    DELETE FROM log WHERE n = (SELECT n - 200 FROM counter);";
const LARGE_WRITE: &str = "UPDATE wide SET version = version + 1";
const WRITE_EVERY: Duration = Duration::from_millis(20);

/// The bookmark of each value of the counter.
type Written = watch::Receiver<Vec<Bookmark>>;

#[tokio::test(flavor = "multi_thread")]
async fn every_change_comes_once_and_in_order_and_no_answer_goes_back() {
    let mut random = Seed::of("changes through kills").stream(0);
    let layout = Layout {
        replicas: 2,
        ..Layout::default()
    };
    let mut cell = Cell::of(node_program(), layout).await;
    let urls: Vec<_> = cell.nodes().map(|node| node.url()).collect();
    let client = cell.client(0);
    client.create_database("shop").await.expect("a database");
    let database = client.database("shop");
    let (sender, written) = watch::channel(vec![commit(&client, SCHEMA).await]);
    cell.verified(wait::SOON).await;

    let mut steady = Consumer::new(&urls, random.fork(), &written);
    steady.read_until(|it| it.count.is_some()).await;
    let steady = tokio::spawn(async move {
        while is_written(&mut steady.written, steady.count.unwrap_or(0) + 1).await {
            let before = steady.count;
            steady.read_until(|it| it.count > before).await;
        }
        steady
    });
    let watcher = |first| tokio::spawn(follow(cell.client(first), written.clone()));
    let watchers: Vec<_> = (0..urls.len()).map(watcher).collect();
    let controls = Arc::new(Controls::default());
    let writer = tokio::spawn(write(client, Arc::clone(&controls), sender));

    let kills = rounds(3);
    for round in 0..kills {
        // Pause one more consumer in the middle of a snapshot or a transaction while the node is killed.
        let mut parked = Consumer::new(&urls, random.fork(), &written);
        if round % 2 == 1 {
            parked.read_until(|it| it.count.is_some()).await;
            controls.large.store(true, Ordering::Relaxed);
        }
        parked.read_until(|it| it.has_a_part).await;
        let leader = cell.leader().await;
        let victim = match round % 3 {
            2 => &mut cell.replicas[random.usize(..layout.replicas)],
            _ => &mut cell.voters[leader],
        };
        eprintln!("kill {}: {}", round + 1, victim.name());
        victim.kill();
        let goal = Some(written.borrow().len() + 5);
        if random.bool() {
            parked.read_until(|it| it.count >= goal).await;
        }
        victim.start();
        parked.read_until(|it| it.count >= goal).await;
        parked.compare(&database).await;
        victim.ready().await;
        assert!(!steady.is_finished(), "the consumer has failed");
        assert!(
            !watchers.iter().any(|it| it.is_finished()),
            "a watch has failed"
        );
    }

    controls.stop.store(true, Ordering::Relaxed);
    writer.await.expect("the writer");
    for watcher in watchers {
        watcher.await.expect("a watch");
    }
    let steady = steady.await.expect("the consumer");
    let writes = written.borrow().len() - 1;
    assert_eq!(steady.count, Some(writes));
    steady.compare(&database).await;
    eprintln!(
        "{kills} kills, {writes} transactions, {} streams",
        steady.streams
    );
}

/// Flags by which the test controls its writer task.
#[derive(Default)]
struct Controls {
    large: AtomicBool,
    stop: AtomicBool,
}

async fn write(client: Client, controls: Arc<Controls>, written: watch::Sender<Vec<Bookmark>>) {
    while !controls.stop.load(Ordering::Relaxed) {
        let is_large = controls.large.swap(false, Ordering::Relaxed);
        let sql = [WRITE, if is_large { LARGE_WRITE } else { "" }].concat();
        let bookmark = commit(&client, &sql).await;
        written.send_modify(|all| all.push(bookmark));
        tokio::time::sleep(WRITE_EVERY).await;
    }
}

async fn commit(client: &Client, sql: &str) -> Bookmark {
    let answers = client.database("shop").exec(sql).deadline(wait::SOON).await;
    let text = answers.expect("a write").bookmark.expect("its bookmark");
    text.parse().expect("a bookmark")
}

/// Waits until the counter has had this value. Returns false if the writer stops before that.
async fn is_written(written: &mut Written, count: usize) -> bool {
    written.wait_for(|all| all.len() > count).await.is_ok()
}

async fn assert_state(written: &mut Written, count: usize, bookmark: Bookmark) {
    assert!(
        is_written(written, count).await,
        "{count} was never written"
    );
    assert_eq!(written.borrow()[count], bookmark, "the state of {count}");
}

/// Watches the newest rows up to the last write.
async fn follow(client: Client, mut written: Written) {
    let session = client.database("shop").session(SessionStart::Unconstrained);
    let mut watch = session.watch(session.prepare("SELECT n FROM log ORDER BY n DESC LIMIT 50"));
    let mut seen = 0;
    while is_written(&mut written, seen + 1).await {
        let event = timeout(wait::SOON, watch.next())
            .await
            .expect("an answer in time");
        if let WatchEvent::Answer(answer) = event.expect("no end").expect("no error") {
            let bookmark = answer.bookmark;
            let rows: Vec<usize> = answer.typed().expect("numbers");
            let newest = rows.first().copied().unwrap_or(0);
            assert!(
                newest >= seen,
                "the answer went back from {seen} to {newest}"
            );
            assert_eq!(rows, Vec::from_iter((1..=newest).rev().take(50)));
            assert_state(&mut written, newest, bookmark).await;
            seen = newest;
        }
    }
}

/// Mirrors the database, starting from a snapshot. Reconnects to a random node occasionally, and after every partial change set.
struct Consumer {
    urls: Vec<String>,
    random: Rng,
    written: Written,
    stream: Option<ChangeStream>,
    streams: usize,
    mirror: Mirror,
    /// The counter in the last whole state.
    count: Option<usize>,
    has_a_part: bool,
}

impl Consumer {
    fn new(urls: &[String], random: Rng, written: &Written) -> Self {
        Self {
            urls: urls.to_vec(),
            random,
            written: written.clone(),
            stream: None,
            streams: 0,
            mirror: Mirror::default(),
            count: None,
            has_a_part: false,
        }
    }

    async fn read_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let reading = async {
            while !is_done(self) {
                self.read().await;
            }
        };
        let is_in_time = timeout(wait::SOON, reading).await.is_ok();
        assert!(is_in_time, "stuck {}", self.place());
    }

    async fn read(&mut self) {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.open().await,
        };
        let event = stream.next().await.expect("no end");
        match event.unwrap_or_else(|error| panic!("{}: {error}", self.place())) {
            ChangeEvent::Stale(reason) => eprintln!("stale: {reason}"),
            ChangeEvent::Heartbeat(cursor) => self.apply(&ChangeSet {
                stale: None,
                cursor,
                bookmark: cursor.bookmark,
                ts_ms: None,
                request: None,
                snapshot: cursor.is_in_snapshot(),
                last: cursor.inside.is_none(),
                changes: Vec::new(),
            }),
            ChangeEvent::Changes(set) => {
                self.apply(&set);
                self.has_a_part = !set.last;
                if set.last {
                    self.check_counter(set.bookmark).await;
                }
                if self.has_a_part || self.random.u8(..20) == 0 {
                    return;
                }
            }
        }
        self.stream = Some(stream);
    }

    async fn open(&mut self) -> ChangeStream {
        self.random.shuffle(&mut self.urls);
        self.streams += 1;
        let first = Client::builder(&self.urls[0]).deadline(wait::SOON);
        let client = self
            .urls
            .iter()
            .fold(first, |all, url| all.url(url))
            .build();
        let since = self.mirror.cursor().map_or(Since::Snapshot, Since::from);
        let opened = client
            .expect("a client")
            .database("shop")
            .changes(since)
            .await;
        opened.unwrap_or_else(|error| panic!("{}: {error}", self.place()))
    }

    fn apply(&mut self, set: &ChangeSet) {
        assert_eq!(self.mirror.apply(set), Ok(()), "{}", self.place());
    }

    async fn check_counter(&mut self, bookmark: Bookmark) {
        let Some(&[Value::Integer(count)]) = self.mirror.rows("counter").next() else {
            panic!("no counter {}", self.place());
        };
        let count = usize::try_from(count).expect("a count");
        if let Some(before) = self.count.replace(count) {
            assert_eq!(count, before + 1, "{}", self.place());
        }
        assert_state(&mut self.written, count, bookmark).await;
    }

    async fn compare(&self, database: &Database) {
        let state = Past::Bookmark(self.mirror.bookmark().expect("a whole state"));
        for table in ["counter", "log", "wide"] {
            let query = database.prepare(self.mirror.select(table)).at(state);
            let rows = query
                .deadline(wait::SOON)
                .raw()
                .await
                .expect("the rows")
                .rows;
            assert_eq!(self.mirror.compare(table, &rows), Ok(()));
        }
    }

    fn place(&self) -> String {
        let since = self.mirror.cursor().map_or(Since::Snapshot, Since::from);
        format!("after {since}, with the nodes {:?}", self.urls)
    }
}
