//! Random transactions and restores. `TIDEMARK_SEED` and `TIDEMARK_ROUNDS` choose other and more seeds.

use fastrand::Rng;
use tidemark_host::ThreadPool;
use tidemark_host::budget::Pool;
use tidemark_protocol::{PAGE_SIZE, Value};
use tidemark_rows::testing::Generator;

use super::*;

const SOME_TABLES: &str = "t0,T1,search";

fn seeds() -> impl Iterator<Item = u64> {
    let number = |name| std::env::var(name).map_or(1, |text| text.parse::<u64>().unwrap());
    let first = number("TIDEMARK_SEED");
    (first..first + number("TIDEMARK_ROUNDS")).inspect(|seed| eprintln!("seed {seed}"))
}

struct Writer {
    fixture: Fixture,
    generator: Generator,
    random: Rng,
    saved: Vec<[u8; PAGE_SIZE]>,
}

impl Writer {
    fn new(fixture: &Fixture, seed: u64) -> Self {
        Self {
            fixture: fixture.clone(),
            generator: Generator::new(seed),
            random: Rng::with_seed(!seed),
            saved: fixture.node.pages(),
        }
    }

    /// Applies a few batches, which a decoder then takes in one round.
    fn step(&mut self) -> Bookmark {
        let Fixture { node, past } = &self.fixture;
        for _ in 0..self.random.u8(1..=3) {
            if self.random.u8(..10) == 0 {
                let saved = std::mem::replace(&mut self.saved, node.pages());
                node.restore(&saved)
                    .into_iter()
                    .for_each(|it| past.record(it));
            } else {
                let batch = (0..self.random.u8(1..=2)).map(|_| self.generator.transaction());
                self.fixture.write_batch(&Vec::from_iter(batch));
            }
        }
        node.bookmark()
    }
}

/// Also checks that the mirror lacks none of the tables that match a pattern.
fn check(fixture: &Fixture, mirror: &Mirror, pattern: &str) {
    fixture.check(mirror);
    let names = format!("SELECT name FROM sqlite_schema WHERE name GLOB '{pattern}' ORDER BY 1");
    let mirrored = mirror.tables().filter(|name| name.starts_with('t'));
    let mirrored = Vec::from_iter(mirrored.map(|name| vec![Value::from(name)]));
    assert_eq!(mirrored, fixture.node.rows(&names));
}

#[tokio::test(start_paused = true)]
async fn copy_of_events_equals_the_database_after_every_round() {
    for seed in seeds() {
        let fixture = Fixture::new();
        let (server, mut writer) = (fixture.voter(|_| ()), Writer::new(&fixture, seed));
        let mut all = (server.open(json!({})).await, Mirror::default(), "t?");
        let mut some = (
            server.open(json!({"tables": SOME_TABLES})).await,
            Mirror::default(),
            "t[01]",
        );
        for _ in 0..40 {
            let bookmark = writer.step();
            for (client, mirror, pattern) in [&mut all, &mut some] {
                client.mirror_to(bookmark, mirror).await;
                check(&fixture, mirror, pattern);
            }
        }
        assert_eq!(server.metrics().decoders.used(), 1);
        assert_eq!(server.metrics().jumps.get(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn live_and_replayed_changes_are_equal() {
    for seed in seeds() {
        let fixture = Fixture::new();
        let (live, mut writer) = (fixture.voter(|_| ()), Writer::new(&fixture, seed));
        let since = fixture.node.bookmark();
        let mut clients = Vec::new();
        for format in ["tidemark", "debezium"] {
            for tables in [None, Some(SOME_TABLES)] {
                let request = json!({"since": since, "format": format, "tables": tables});
                clients.push((live.open(request.clone()).await, request));
            }
        }
        for _ in 0..25 {
            writer.step();
            settle().await;
        }
        let end = fixture.node.bookmark();
        for (mut client, request) in clients {
            let other = fixture.voter(|_| ());
            let replayed = other.open(request.clone()).await.read_to(end).await;
            assert!(
                changes(&replayed) == changes(&client.read_to(end).await),
                "{request}"
            );
            assert_eq!(other.metrics().decoded.get(), 0);
        }
        assert_eq!(live.metrics().jumps.get(), 0);
    }
}

/// The nodes cut their parts in different places. One has all in its buffer, one only the newest entry, and one skips batches.
#[tokio::test(start_paused = true)]
async fn consumer_changes_nodes_after_every_message() {
    for seed in seeds() {
        let fixture = Fixture::new();
        let mut writer = Writer::new(&fixture, seed);
        let servers = [
            fixture.voter(|_| ()),
            fixture.voter(|config| (config.part_bytes, config.buffer_bytes) = (20_000, 0)),
            fixture.voter(|config| (config.part_bytes, config.inbox_bytes) = (9_000, 0)),
        ];
        let (mut mirror, mut steps) = (Mirror::default(), 0..20);
        for _ in steps.by_ref().take(6) {
            writer.step();
        }
        while !steps.is_empty() || mirror.bookmark() != Some(fixture.node.bookmark()) {
            let since = mirror.cursor().map_or(json!("snapshot"), |it| json!(it));
            let mut client = servers[writer.random.usize(..3)]
                .open(json!({"since": since}))
                .await;
            if writer.random.bool() && steps.next().is_some() {
                writer.step();
            }
            // Between transactions, the first message only names the beginning.
            for _ in 0..=u8::from(mirror.bookmark().is_some()) {
                mirror
                    .apply_json(client.event().await.2.as_bytes())
                    .unwrap();
            }
        }
        check(&fixture, &mirror, "t?");
    }
}

#[tokio::test(start_paused = true)]
async fn past_snapshot_and_net_change_give_the_present() {
    for seed in seeds() {
        let fixture = Fixture::new();
        let (server, mut writer) = (fixture.voter(|_| ()), Writer::new(&fixture, seed));
        let states = Vec::from_iter((0..15).map(|_| writer.step()));
        let end = fixture.write("CREATE TABLE newest(a)");
        for &state in states.iter().step_by(5) {
            let mut mirror = Mirror::default();
            for (since, until) in [(json!("snapshot"), state), (json!(state), end)] {
                let mut client = server
                    .open(json!({"since": since, "until": until, "net": true}))
                    .await;
                client.mirror_to(until, &mut mirror).await;
                assert_eq!(client.item().await, Item::End(until.into()));
            }
            check(&fixture, &mirror, "t?");
        }
    }
}

/// Real threads: decoders begin, overflow and take views while the owner applies.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_that_begin_during_writes_miss_nothing() {
    for seed in seeds() {
        let fixture = Fixture::with_table();
        fixture.insert(3000);
        let writing = fixture.clone();
        let writer = std::thread::spawn(move || {
            let mut random = Rng::with_seed(seed);
            for value in 0..500 {
                let (key, width) = (random.u32(..4000), random.u32(..500));
                writing.write(&format!(
                    "REPLACE INTO t VALUES ({key}, printf('w%{width}d', {value}))"
                ));
            }
        });
        let threads = Arc::new(ThreadPool::new(Pool::new(4)));
        let mut clients = Vec::new();
        let configs: [fn(&mut ChangesConfig); 2] = [
            |config| config.wait_max *= 30,
            |config| (config.wait_max, config.inbox_bytes) = (config.wait_max * 30, 20_000),
        ];
        for adjust in configs {
            let server = fixture.server(Some(&fixture.past), threads.clone(), adjust);
            clients.push((server.open(json!({"since": "snapshot"})).await, server));
        }
        writer.join().unwrap();
        let end = fixture.write("DELETE FROM t WHERE k % 7 = 0");
        for (client, _) in &mut clients {
            let mut mirror = Mirror::default();
            client.mirror_to(end, &mut mirror).await;
            check(&fixture, &mirror, "t");
        }
        assert_eq!(clients[0].1.metrics().replays.get(), 0);
    }
}
