//! A bit flips in any file of a running node. No client gets a wrong row, no sound copy changes, and the node heals, or it stops
//! or refuses the database and names the cause.
//!
//! Each round chooses a node, a kind of file, a file and a bit. Clients then write and read at every node. The node is restarted
//! if only a start reads the file, and now and then otherwise. The round ends when every copy is intact at the newest position.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_protocol::node::Verification;
use tidemark_tests::{Api, Cell, Layout, Node, Reply, Seed, signal, wait};

use super::{PATIENCE, rounds};
use crate::node_program;

const ROWS: usize = 60;
/// The first database is written in every round. The second is used only when its own files are hit, so it mostly sleeps.
const NAMES: [&str; 2] = ["busy", "idle"];
/// The statuses of failures that a client may try again.
const RETRYABLE: [u16; 5] = [408, 412, 424, 429, 503];
/// What a node logs when it has found damage in its own copy of a database.
const ALARMS: [&str; 4] = [
    "the files of a database are damaged",
    "the files of a closed database changed",
    "a copy has diverged",
    "do not fit this copy",
];
/// The number of bytes at a flipped bit that are compared to detect an overwrite.
const AROUND_BYTES: usize = 32;

#[tokio::test(flavor = "multi_thread")]
async fn bits_that_flip_in_a_cell_of_three_reach_no_client_and_no_other_copy() {
    check(
        "bits_that_flip_in_a_cell_of_three_reach_no_client_and_no_other_copy",
        3,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bits_that_flip_at_a_lone_voter_reach_no_client_and_no_other_copy() {
    check(
        "bits_that_flip_at_a_lone_voter_reach_no_client_and_no_other_copy",
        1,
    )
    .await;
}

async fn check(test: &str, voters: usize) {
    let mut random = Seed::of(test).stream(0);
    let mut trial = Trial::begin(voters).await;
    let mut outcomes = BTreeMap::new();
    for round in 0..rounds(4) {
        // The first rounds hit a row for certain: at the leader, then at the replica.
        let (victim, flip) = match round {
            0 => trial.hit_a_row(trial.cell.leader().await),
            1 => trial.hit_a_row(voters),
            _ => trial.hit_anything(&mut random),
        };
        eprintln!("round {round}: {} at {}", flip.path.display(), flip.offset);
        let restarts = round >= 2 && (!flip.is_in_a_page_file() || random.u8(..8) == 0);
        // In the first two rounds, the write must not replace the corrupt page before a read finds it.
        let row = if round < 2 {
            ROWS - 1
        } else {
            random.usize(..ROWS)
        };
        let outcome = trial
            .check_outcome(victim, &flip, (row, restarts), &mut random)
            .await;
        assert!(round >= 2 || outcome == Outcome::Healed, "{outcome:?}");
        *outcomes.entry((kind(&flip.path), outcome)).or_insert(0) += 1;
        if outcome == Outcome::Refused {
            trial = Trial::begin(voters).await;
        }
    }
    for ((kind, outcome), count) in outcomes {
        eprintln!("{test}: {kind}: {count} {outcome:?}");
    }
}

/// How a node dealt with a flipped bit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Outcome {
    /// No database needed a repair: nothing depended on the bit, or the node had it elsewhere too.
    Unharmed,
    /// The node found a damaged copy and replaced it.
    Healed,
    /// The node exited and named the file. It ran again once the bit was restored.
    Stopped,
    /// The node rejects requests for the database, with the cause and a remedy.
    Refused,
}

/// A cell with a replica, and what its databases must hold.
struct Trial {
    cell: Cell,
    /// The API clients of the nodes, voters first.
    apis: Vec<Api>,
    databases: Vec<Expected>,
}

/// What clients have written to a database.
struct Expected {
    uuid: String,
    rows: Vec<String>,
    bookmark: String,
}

impl Trial {
    async fn begin(voters: usize) -> Self {
        let layout = Layout {
            voters,
            ..Layout::default()
        };
        let words = ["--idle-wait", "1s", "--checkpoint-every", "1MiB"];
        let cell = Cell::with_flags(node_program(), layout, &words).await;
        let apis: Vec<_> = cell.nodes().map(Node::api).collect();
        let api = &apis[cell.leader().await];
        let mut databases = Vec::new();
        for name in NAMES {
            let uuid = api.create(name).await;
            let rows: Vec<_> = (0..ROWS).map(|id| text(id, 0)).collect();
            let sql = "CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, v); REPLACE INTO t SELECT key, value FROM json_each";
            // The padding makes the database large enough for its page hashes to be stored.
            let padding = "CREATE TABLE IF NOT EXISTS padding AS SELECT zeroblob(270000)";
            let sql = format!("{padding}; {sql}('{}')", json!(rows));
            let written = wait::until("a database is filled", PATIENCE, async || {
                accepted(api.query(name, &sql).send().await).ok()
            });
            let bookmark = written.await.bookmark();
            databases.push(Expected {
                uuid,
                rows,
                bookmark,
            });
        }
        cell.verified(PATIENCE).await;
        Self {
            cell,
            apis,
            databases,
        }
    }

    fn node(&mut self, at: usize) -> &mut Node {
        self.cell.nodes_mut().nth(at).expect("a node")
    }

    /// Flips a bit of the newest image of the first row.
    fn hit_a_row(&self, victim: usize) -> (usize, Flip) {
        let node = self.cell.nodes().nth(victim).expect("a node");
        let main = node.database_file(&self.databases[0].uuid);
        let row = self.databases[0].rows[0].as_bytes();
        // Freeze the node, so that it does not checkpoint the page during the search.
        node.freeze();
        let files = [main.with_file_name("main.db-wal"), main];
        let flip = files.iter().find_map(|path| {
            let (bytes, start) = node.read_file(path).ok()?;
            let offset = bytes.windows(row.len()).rposition(|found| found == row)?;
            Flip::at(path, start + offset + 4, 0)
        });
        node.thaw();
        (victim, flip.expect("the row is in a file"))
    }

    fn hit_anything(&self, random: &mut fastrand::Rng) -> (usize, Flip) {
        loop {
            let victim = random.usize(..self.apis.len());
            let mut kinds = BTreeMap::new();
            list(
                &self.cell.nodes().nth(victim).expect("a node").data(),
                &mut kinds,
            );
            // Half of all flips go to pages.
            if random.bool() {
                kinds.retain(|kind, _| kind.starts_with("main.db"));
            }
            let paths = random.choice(kinds.into_values());
            let Some(path) = paths.and_then(|paths| random.choice(paths)) else {
                continue;
            };
            // The zeros at the end of a file are preallocated space. A file may also be empty, or gone by now.
            let bytes = std::fs::read(&path).unwrap_or_default();
            let last = bytes.iter().rposition(|byte| *byte != 0);
            let flip = last.and_then(|last| Flip::at(&path, random.usize(..=last), random.u8(..8)));
            if let Some(flip) = flip {
                return (victim, flip);
            }
        }
    }

    /// Writes a row and reads all rows until the victim has dealt with the flip.
    async fn check_outcome(
        &mut self,
        victim: usize,
        flip: &Flip,
        (row, restarts): (usize, bool),
        random: &mut fastrand::Rng,
    ) -> Outcome {
        let logged: Vec<_> = self.cell.nodes().map(|node| node.log().len()).collect();
        let idle_is_hit = flip
            .path
            .to_string_lossy()
            .contains(&self.databases[1].uuid);
        let used = if idle_is_hit { 0..2 } else { 0..1 };
        let mut outcome = Outcome::Unharmed;
        let mut must_restart = restarts;
        let mut unwritten: Vec<_> = used.clone().collect();
        let change = (row, random.u32(1..));
        let by_kill = random.bool();
        if must_restart && random.bool() {
            must_restart = false;
            self.restart(victim, by_kill).await;
        }
        let mut last_refusal = String::new();
        wait::until("the node heals, stops or refuses", PATIENCE, async || {
            if let Some(status) = self.node(victim).ended() {
                let log = self.node(victim).log();
                // The program's final error message, which may have several lines.
                let last = log.rsplit("\ntidemark: ").next().unwrap_or_default();
                assert_eq!(status.code(), Some(1), "{last}");
                assert!(flip.is_named_in(last), "the cause is not named: {last}");
                assert_ne!(
                    outcome,
                    Outcome::Stopped,
                    "it stops with the bit put back: {last}"
                );
                outcome = Outcome::Stopped;
                flip.undo();
                self.restart(victim, true).await;
            }
            let mut tried = Ok(());
            while let (Ok(()), Some(database)) = (&tried, unwritten.last().copied()) {
                tried = self
                    .write(database, change, random.usize(..self.apis.len()))
                    .await;
                if tried.is_ok() {
                    unwritten.pop();
                }
            }
            for database in used.clone() {
                if tried.is_ok() {
                    tried = self.read_everywhere(database).await;
                }
            }
            if tried.is_ok() {
                tried = self.verify_everywhere(victim, &NAMES[used.clone()]).await;
            }
            match tried {
                Ok(()) if std::mem::take(&mut must_restart) => {
                    self.restart(victim, by_kill).await;
                    None
                }
                Ok(()) => Some(()),
                Err(refusal) => {
                    let is_final = ["cannot repair it alone", "Put a sound copy back"]
                        .iter()
                        .any(|advice| refusal.contains(advice));
                    // Only a single voter may refuse permanently, because it has no peer to repair from.
                    if is_final && self.cell.voters.len() == 1 && victim == 0 {
                        eprintln!("refused: {refusal}");
                        outcome = Outcome::Refused;
                        return Some(());
                    }
                    if refusal != last_refusal && refusal.contains("damaged") {
                        eprintln!("meanwhile: {refusal}");
                    }
                    last_refusal = refusal;
                    None
                }
            }
        })
        .await;
        for (at, (node, before)) in self.cell.nodes().zip(logged).enumerate() {
            let log = node.log();
            let alarm = ALARMS.iter().find(|alarm| log[before..].contains(**alarm));
            assert!(
                at == victim || alarm.is_none(),
                "{}: {alarm:?}",
                node.name()
            );
            if alarm.is_some() && outcome == Outcome::Unharmed {
                outcome = Outcome::Healed;
            }
        }
        if !flip.is_in_a_page_file() {
            // Undo the flip, or a later round would have two flipped bits and expect one.
            flip.undo();
        }
        outcome
    }

    async fn restart(&mut self, at: usize, by_kill: bool) {
        let node = self.node(at);
        if !by_kill && node.ended().is_none() {
            signal(node.pid(), "TERM");
            wait::until("a node stops", PATIENCE, async || node.ended()).await;
        }
        node.kill();
        node.start();
    }

    /// Sets one row, through the node with index `at`. The write builds on a page that has other rows.
    async fn write(
        &mut self,
        database: usize,
        (id, version): (usize, u32),
        at: usize,
    ) -> Result<(), String> {
        let value = text(id, version);
        let body = json!({ "sql": "UPDATE t SET v = ? WHERE id = ?", "params": [value, id] });
        let reply = accepted(self.apis[at].query_body(NAMES[database], body).send().await)?;
        let expected = &mut self.databases[database];
        expected.rows[id] = value;
        expected.bookmark = reply.bookmark();
        Ok(())
    }

    /// Reads all rows from each node's own copy.
    async fn read_everywhere(&self, database: usize) -> Result<(), String> {
        let Expected { rows, bookmark, .. } = &self.databases[database];
        let expected = rows
            .iter()
            .enumerate()
            .map(|(id, v)| json!({ "id": id, "v": v }));
        let expected: Vec<Value> = expected.collect();
        let mut refused = Ok(());
        for (api, node) in self.apis.iter().zip(self.cell.nodes()) {
            let query = api.query(NAMES[database], "SELECT id, v FROM t ORDER BY id");
            let query = query.bookmark(bookmark).header("tidemark-on-miss", "error");
            match accepted(query.send().await) {
                Ok(reply) => assert!(*reply.rows() == expected, "{}: {}", node.name(), reply.text),
                Err(refusal) => refused = refused.and(Err(refusal)),
            }
        }
        refused
    }

    /// Has each node read all pages of the catalogue and of these databases.
    async fn verify_everywhere(&self, victim: usize, names: &[&str]) -> Result<(), String> {
        for name in names.iter().chain(&["catalogue"]) {
            let path = format!("/tidemark/v1/databases/{name}/verify");
            let mut positions = Vec::new();
            for (at, api) in self.apis.iter().enumerate() {
                let reply = api.send(Method::POST, &path, &[], "").await;
                let reply = reply.map_err(|error| error.to_string())?;
                let found = serde_json::from_value::<Verification>(reply.json["result"].clone());
                let found = found.map_err(|_| reply.text)?;
                assert!(
                    found.intact || at == victim,
                    "{name} at node {at}: {found:?}"
                );
                positions.push(found.intact.then_some(found.position));
            }
            if positions
                .iter()
                .any(|position| position.is_none() || *position != positions[0])
            {
                return Err(format!("{name} is at {positions:?}"));
            }
        }
        Ok(())
    }
}

/// Returns a success, or the text of a failure that may be tried again. Panics at any other.
fn accepted(reply: reqwest::Result<Reply>) -> Result<Reply, String> {
    let reply = reply.map_err(|error| error.to_string())?;
    if reply.status == 200 {
        return Ok(reply);
    }
    assert!(
        RETRYABLE.contains(&reply.status),
        "{}: {}",
        reply.status,
        reply.text
    );
    Err(reply.text)
}

/// Returns the value of a row. Some are long enough for an overflow page.
fn text(id: usize, version: u32) -> String {
    format!("<row {id} version {version}>").repeat(if id % 20 == 19 { 300 } else { 20 })
}

/// Adds the files below a directory, by their kind.
fn list(directory: &Path, kinds: &mut BTreeMap<String, Vec<PathBuf>>) {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    for path in paths {
        if path.is_dir() {
            list(&path, kinds);
        } else {
            kinds.entry(kind(&path)).or_default().push(path);
        }
    }
}

/// Returns the name of a file, or its extension if files of its kind are numbered.
fn kind(path: &Path) -> String {
    let name = path.file_name().expect("a file").to_string_lossy();
    match name.rsplit_once('.') {
        Some((stem, extension)) if stem.contains(|c: char| c.is_ascii_digit()) => {
            format!("*.{extension}")
        }
        _ => name.into_owned(),
    }
}

/// A bit that was flipped.
struct Flip {
    path: PathBuf,
    offset: usize,
    bit: u8,
    /// The bytes starting at `offset`, after the flip.
    around: Vec<u8>,
}

impl Flip {
    /// Flips a bit in a file. Returns `None` if the file no longer has this byte.
    fn at(path: &Path, offset: usize, bit: u8) -> Option<Self> {
        let file = File::options().read(true).write(true).open(path).ok()?;
        let mut around = vec![0; AROUND_BYTES];
        let read = file.read_at(&mut around, offset as u64).ok()?;
        around.truncate(read);
        *around.first_mut()? ^= 1 << bit;
        let modified = file.metadata().ok()?.modified().ok()?;
        file.write_all_at(&around[..1], offset as u64).ok()?;
        // A failing disk does not change the file's time.
        file.set_modified(modified).expect("the file is ours");
        Some(Self {
            path: path.to_owned(),
            offset,
            bit,
            around,
        })
    }

    /// Puts the bit back, unless the node has written the place again.
    fn undo(&self) {
        let bytes = std::fs::read(&self.path).unwrap_or_default();
        if bytes
            .get(self.offset..)
            .is_some_and(|rest| rest.starts_with(&self.around))
        {
            Self::at(&self.path, self.offset, self.bit);
        }
    }

    fn is_in_a_page_file(&self) -> bool {
        kind(&self.path).starts_with("main.db")
    }

    /// Whether a text names the file or its folder.
    fn is_named_in(&self, text: &str) -> bool {
        let folder = self.path.parent().expect("a folder");
        text.contains(&*folder.to_string_lossy())
    }
}
