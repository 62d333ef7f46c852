//! Every query runs afresh after every random write. Reads and sockets must give that answer for the bookmark that they name.

use std::collections::HashMap;

use fastrand::Rng;
use tidemark_host::ThreadPool;
use tidemark_host::budget::Pool;
use tidemark_protocol::PAGE_SIZE;

use super::*;

const SCHEMA: &str = "
    CREATE TABLE messages (id INTEGER PRIMARY KEY, channel, author, body);
    CREATE INDEX by_channel ON messages (channel);
    CREATE TABLE tags (name PRIMARY KEY, n, pad) WITHOUT ROWID;
    CREATE VIRTUAL TABLE texts USING fts5 (body);
    CREATE VIRTUAL TABLE places USING rtree (id, x0, x1);
    CREATE VIEW busy AS SELECT channel, count(*) AS n FROM messages GROUP BY channel";

const QUERIES: [&str; 22] = [
    FIRST,
    LAST,
    "SELECT id, n FROM t WHERE id BETWEEN 90 AND 120",
    "SELECT sum(n) FROM t",
    "SELECT max(id) FROM messages",
    "SELECT min(id) FROM messages",
    "SELECT count(*) FROM messages",
    "SELECT channel, substr(body, -4) FROM messages WHERE id = 3",
    "SELECT channel, substr(body, -4) FROM messages WHERE id = 40",
    "SELECT id, author FROM messages WHERE id BETWEEN 20 AND 35",
    "SELECT id, substr(body, -4) FROM messages ORDER BY id DESC LIMIT 9",
    "SELECT m.id, t.n FROM messages m JOIN t ON t.id = m.author WHERE channel = 1 ORDER BY m.id DESC LIMIT 20",
    "SELECT * FROM busy ORDER BY 1",
    "SELECT n FROM tags WHERE name = 20",
    "SELECT name, n FROM tags WHERE name BETWEEN 30 AND 45 ORDER BY name",
    "SELECT rowid FROM texts WHERE texts MATCH 'w1' ORDER BY rank, rowid LIMIT 20",
    "SELECT count(*) FROM texts WHERE texts MATCH 'w2 AND v1*'",
    "SELECT id FROM places WHERE x0 < 30 AND x1 > 20 ORDER BY id",
    "SELECT * FROM extra ORDER BY 1",
    "SELECT name FROM sqlite_schema ORDER BY 1",
    "SELECT name FROM pragma_table_info('extra')",
    "SELECT json(iif(n % 2, 'broken', n)) FROM t WHERE id = 100",
];

/// The answers of all queries in each state.
type Truth = HashMap<Bookmark, Vec<Body>>;

struct Writer {
    node: Arc<TestNode>,
    rng: Rng,
    saved: Vec<[u8; PAGE_SIZE]>,
    truth: Truth,
}

impl Writer {
    fn new(node: &Arc<TestNode>, seed: u64) -> Self {
        node.write(SCHEMA);
        let mut writer = Self {
            node: Arc::clone(node),
            rng: Rng::with_seed(seed),
            saved: node.pages(),
            truth: Truth::new(),
        };
        writer.record();
        writer
    }

    fn record(&mut self) {
        let answers = QUERIES.iter().map(|sql| uncached(&self.node, sql));
        self.truth.insert(self.node.bookmark(), answers.collect());
    }

    fn write(&mut self) {
        match self.rng.u8(..30) {
            0 => self.saved = self.node.pages(),
            1 => drop(self.node.restore(&self.saved)),
            _ => {
                let sql = self.sql();
                self.node.write(&sql);
            }
        }
        self.record();
    }

    fn sql(&mut self) -> String {
        let rng = &mut self.rng;
        let (k, n, count) = (rng.u32(1..60), rng.u32(1000..9999), rng.u32(1..30));
        let size = rng.choice([10, 900, 2500, 2500, 9000]).unwrap();
        let series = |count: u32| {
            format!(
                "WITH RECURSIVE s(i) AS (SELECT {k} UNION ALL SELECT i + 1 FROM s LIMIT {count})"
            )
        };
        let (many, body) = (series(count), format!("printf('%{size}d', {n})"));
        match rng.u8(..24) {
            0..4 => format!("INSERT INTO messages VALUES (NULL, {n} % 3, {k}, {body})"),
            4 | 5 => format!("{many} REPLACE INTO messages SELECT i, i % 3, i * 2, {body} FROM s"),
            // This may write only an overflow page.
            6 => format!(
                "UPDATE messages SET body = substr(body, 1, length(body) - 4) || {n} WHERE id IN (3, 40, {k})"
            ),
            7 => format!("DELETE FROM messages WHERE id BETWEEN {k} AND {k} + {count}"),
            8 => "DELETE FROM messages WHERE id = (SELECT max(id) FROM messages)".to_owned(),
            9 => format!(
                "DELETE FROM {}",
                rng.choice(["messages", "tags", "texts", "places"]).unwrap()
            ),
            10..13 => format!(
                "UPDATE t SET n = {n} WHERE id = {}",
                rng.choice([1, 100, 200, k]).unwrap()
            ),
            13 => format!("{many} REPLACE INTO tags SELECT i, {n}, zeroblob(700) FROM s"),
            14 => format!(
                "UPDATE tags SET n = {n} WHERE name = {k}; DELETE FROM tags WHERE name = {count}"
            ),
            15 | 16 => {
                format!("{many} INSERT INTO texts SELECT 'w' || (i % 4) || ' v' || i FROM s")
            }
            17 => format!("DELETE FROM texts WHERE rowid % 60 = {k}"),
            18 => format!(
                "{} REPLACE INTO places SELECT i, i * {n} % 99, i * {n} % 99 + 3 FROM s",
                series(count * 4)
            ),
            19 => {
                format!("CREATE TABLE IF NOT EXISTS extra (a); INSERT INTO extra (a) VALUES ({n})")
            }
            20 => format!(
                "CREATE TABLE IF NOT EXISTS extra (a); ALTER TABLE extra ADD c{n}_{k} DEFAULT {k}"
            ),
            21 => "DROP TABLE IF EXISTS extra".to_owned(),
            22 => format!(
                "DROP VIEW busy; CREATE VIEW busy AS SELECT channel, count(*) + {k} FROM messages GROUP BY 1"
            ),
            // So many leaves make a tree of three levels.
            _ if count < 4 => format!(
                "{} INSERT INTO messages SELECT NULL, 2, 1, printf('%2100d', i) FROM s",
                series(550)
            ),
            _ => format!("DELETE FROM messages WHERE id > 60 + {k}"),
        }
    }
}

fn check_socket(
    truth: &Truth,
    bookmark: Bookmark,
    answers: &BTreeMap<u64, Answer>,
) -> Result<(), String> {
    for (id, (sql, body)) in (0..).zip(QUERIES.iter().zip(&truth[&bookmark])) {
        let Some(answer) = answers.get(&id) else {
            continue;
        };
        let got = match &answer.error {
            Some(error) => json!({ "error": error }),
            None => json!({ "columns": answer.columns, "rows": answer.rows }),
        };
        let want: Json = serde_json::from_slice(&body.json).unwrap();
        if (&got, answer.etag) != (&want, body.etag) {
            return Err(format!(
                "a socket has {got} for {sql} at {bookmark}, expected {want}"
            ));
        }
    }
    Ok(())
}

/// Returns the first wrong answer.
async fn check(seed: u64, steps: usize) -> Result<(), String> {
    let mut sizes = Sizes::default();
    if seed % 2 == 1 {
        sizes.cached_query_bytes = 30_000;
    }
    let fixture = Fixture::within(sizes, |config| {
        config.turn = Duration::ZERO;
        if seed % 2 == 1 {
            (config.pages_max, config.recent_pages_max) = (10, 8);
        }
    });
    let (node, threads) = (&fixture.node, &fixture.threads);
    let mut writer = Writer::new(node, seed);
    let mut rng = writer.rng.fork();
    let mut client = fixture.client(&QUERIES);
    for _ in 0..steps {
        if rng.u8(..40) == 0 {
            node.jump(&[&writer.sql()]);
            writer.record();
        }
        // Writes and new watches come between the queries of a round.
        threads.hold();
        for _ in 0..rng.choice([1, 1, 2, 5]).unwrap() {
            writer.write();
            if rng.u8(..4) == 0 {
                let index = rng.usize(..QUERIES.len());
                client.answers.remove(&(index as u64));
                client
                    .socket
                    .watch(watch(index as u64, QUERIES[index]))
                    .unwrap();
            }
            threads.step().await;
            if let Some(update) = client.poll().await {
                client.apply(&update);
                check_socket(&writer.truth, client.bookmark.unwrap(), &client.answers)?;
            }
        }
        threads.release();
        let now = node.bookmark();
        for (sql, want) in QUERIES.iter().zip(&writer.truth[&now]) {
            // A trailing space gives the query a separate cache entry, which has no subscriber.
            let sql = format!("{sql}{}", if rng.u8(..4) == 0 { "" } else { " " });
            let read = fixture.read(fixture.request(&sql)).await;
            let got = read.map_or_else(
                |failure| (error_body(&failure, None), now),
                |it| (it.body, it.bookmark),
            );
            if got != (want.clone(), now) {
                return Err(format!(
                    "a read has {got:?} for {sql} at {now}, expected {want:?}"
                ));
            }
        }
        // The client sends no request here: the absence of an update must mean that nothing has changed.
        while let Some(update) = client.poll().await {
            client.apply(&update);
            check_socket(&writer.truth, client.bookmark.unwrap(), &client.answers)?;
        }
        assert_eq!(client.answers.len(), QUERIES.len());
        check_socket(&writer.truth, now, &client.answers)?;
    }
    assert!(client.patches > 0);
    assert!(fixture.metrics().hits.get() > 0);
    Ok(())
}

/// `TIDEMARK_SEED` and `TIDEMARK_ROUNDS` choose the first seed and their number.
fn seeds(count: u64) -> std::ops::Range<u64> {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|text| text.parse::<u64>().unwrap())
    };
    let first = number("TIDEMARK_SEED").unwrap_or(0);
    first..first + number("TIDEMARK_ROUNDS").unwrap_or(count)
}

#[tokio::test(start_paused = true)]
async fn no_change_is_missed_and_no_etag_names_another_body() {
    for seed in seeds(2) {
        assert_eq!(check(seed, 120).await, Ok(()), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn sabotage_is_found() {
    for sabotage in [Sabotage::LeavesAlone, Sabotage::Race] {
        SABOTAGE.set(Some(sabotage));
        let found = check(0, 120).await;
        SABOTAGE.set(None);
        assert!(found.is_err(), "{sabotage:?} was not found");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_are_true_at_their_bookmark_beside_a_writer() {
    for seed in seeds(1) {
        let mut fixture = Fixture::new();
        let (node, config) = (fixture.node.clone(), fixture.queries.0.config);
        fixture.queries = Arc::new(Queries::new(
            node.clone(),
            Arc::new(ThreadPool::new(Pool::new(4))),
            &Default::default(),
            config,
            &mut Registry::default(),
            Box::new(|_| {}),
        ));
        let mut writer = Writer::new(&node, seed);
        let writing = std::thread::spawn(move || {
            (0..250).for_each(|_| writer.write());
            writer.truth
        });
        let mut client = fixture.client(&QUERIES);
        let (mut states, mut reads) = (Vec::new(), Vec::new());
        // The last queries may fail, and a failed read names no state.
        for (index, sql) in QUERIES[..18].iter().enumerate().cycle() {
            let (is_last, now) = (writing.is_finished(), node.bookmark());
            let read = fixture.get(sql).await;
            assert!(read.bookmark.claimed().reached(&now.claimed()));
            reads.push((index, read));
            client.socket.reach(now).unwrap();
            while client
                .bookmark
                .is_none_or(|at| !at.claimed().reached(&now.claimed()))
            {
                client.state().await;
                states.push((client.bookmark.unwrap(), client.answers.clone()));
            }
            if is_last {
                break;
            }
        }
        let truth = writing.join().unwrap();
        for (bookmark, answers) in &states {
            assert_eq!(answers.len(), QUERIES.len());
            assert_eq!(
                check_socket(&truth, *bookmark, answers),
                Ok(()),
                "seed {seed}"
            );
        }
        for (index, read) in reads {
            assert_eq!(read.body, truth[&read.bookmark][index], "seed {seed}");
        }
    }
}
