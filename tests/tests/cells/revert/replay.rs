//! Compares a revert with a replay of all other transactions, for random histories.
//!
//! The replay runs in a model, in which each row keeps an identity whatever happens to its keys,
//! and a child refers to that identity. `TIDEMARK_ROUNDS` is the number of histories.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use serde_json::json;
use tidemark_tests::{Seed, rounds};

use super::{Shop, start};

/// Triggers count a user's posts, and keep two indexes. One leaves out the posts whose value is 0,
/// and needs its two triggers for updates to fire in their order.
const SCHEMA: &str = "
    CREATE TABLE users (k INTEGER PRIMARY KEY, number UNIQUE, name, value, posts DEFAULT 0);
    CREATE TABLE posts (k INTEGER PRIMARY KEY, name, value, parent REFERENCES users ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE bills (k TEXT PRIMARY KEY, name, value, parent, FOREIGN KEY (parent) REFERENCES users (number) ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE tags (name, k, value, PRIMARY KEY (k DESC)) WITHOUT ROWID;
    CREATE VIRTUAL TABLE copies USING fts5(k UNINDEXED, name, value);
    CREATE VIRTUAL TABLE public USING fts5(name, content=posts, content_rowid=k);
    CREATE VIRTUAL TABLE words USING fts5vocab(public, instance);
    CREATE TRIGGER added AFTER INSERT ON posts BEGIN
        UPDATE users SET posts = posts + 1 WHERE k = new.parent;
        INSERT INTO copies VALUES (new.k, new.name, new.value);
        INSERT INTO public (rowid, name) SELECT new.k, new.name WHERE new.value; END;
    CREATE TRIGGER removed AFTER DELETE ON posts BEGIN
        DELETE FROM copies WHERE k = old.k;
        UPDATE users SET posts = posts - 1 WHERE k = old.parent;
        INSERT INTO public (public, rowid, name) SELECT 'delete', old.k, old.name WHERE old.value; END;
    CREATE TRIGGER edited AFTER UPDATE ON posts BEGIN
        UPDATE copies SET k = new.k, name = new.name, value = new.value WHERE k = old.k;
        UPDATE users SET posts = (SELECT count(*) FROM posts WHERE parent = users.k) WHERE k IN (old.parent, new.parent); END;
    CREATE TRIGGER shown AFTER UPDATE OF k, name, value ON posts WHEN new.value BEGIN
        INSERT INTO public (rowid, name) VALUES (new.k, new.name); END;
    CREATE TRIGGER hidden AFTER UPDATE OF k, name, value ON posts WHEN old.value BEGIN
        INSERT INTO public (public, rowid, name) VALUES ('delete', old.k, old.name); END";
/// Each row as [`lines`] has it, and one more for an index that differs from its table.
const CONTENT: &str = "
    SELECT name, k, value, number, posts FROM users
    UNION ALL SELECT name, k, value, 0, (SELECT name FROM users WHERE k = parent) FROM posts
    UNION ALL SELECT name, k, value, 0, (SELECT name FROM users WHERE number = parent) FROM bills
    UNION ALL SELECT name, k, value, 0, 0 FROM tags
    UNION ALL SELECT 'index', 0, 0, 0, 0 FROM (SELECT 1) WHERE
        (SELECT group_concat(concat(k, name, '=', value) ORDER BY k) FROM copies)
            IS NOT (SELECT group_concat(concat(k, name, '=', value) ORDER BY k) FROM posts)
        OR (SELECT group_concat(doc || term ORDER BY doc) FROM words)
            IS NOT (SELECT group_concat(k || name ORDER BY k) FROM posts WHERE value)";
const TABLES: [&str; 4] = ["users", "posts", "bills", "tags"];
const USERS: usize = 0;
const POSTS: usize = 1;
const BILLS: usize = 2;
const HISTORIES_PER_DATABASE: usize = 50;

/// The fields of a [`Row`], and their columns. A parent is an identity, or 0.
const COLUMNS: [&str; 5] = ["", "k", "number", "value", "parent"];
const TABLE: usize = 0;
const KEY: usize = 1;
const NUMBER: usize = 2;
const VALUE: usize = 3;
const PARENT: usize = 4;

type Row = [usize; 5];
/// The rows by their identities. A row's name is made of that, which a revert cannot know.
type World = BTreeMap<usize, Row>;

#[derive(Clone, Copy, Debug)]
enum Write {
    Insert(usize, Row),
    Set(usize, usize, usize),
    Delete(usize),
}

impl Write {
    fn apply(self, world: &mut World) {
        match self {
            Self::Insert(id, row) => drop(world.insert(id, row)),
            Self::Set(id, field, to) => drop(world.entry(id).and_modify(|it| it[field] = to)),
            Self::Delete(id) => world.retain(|own, row| *own != id && row[PARENT] != id),
        }
    }

    fn sql(self, world: &World) -> String {
        let stored = |table, field, value: usize| match field {
            PARENT => world[&value][if table == POSTS { KEY } else { NUMBER }],
            _ => value,
        };
        match self {
            Self::Insert(id, row @ [table, ..]) => {
                let fields = (KEY..=PARENT).filter(|at| *at == VALUE || row[*at] != 0);
                let pairs = fields.map(|at| (COLUMNS[at], stored(table, at, row[at]).to_string()));
                let (names, values): (Vec<_>, Vec<_>) = pairs.unzip();
                let (table, names, values) = (TABLES[table], names.join(", "), values.join(", "));
                format!("INSERT INTO {table} (name, {names}) VALUES ('r{id}', {values});")
            }
            Self::Set(id, field, to) => {
                let table = world[&id][TABLE];
                let (column, to) = (COLUMNS[field], stored(table, field, to));
                format!(
                    "UPDATE {} SET {column} = {to} WHERE name = 'r{id}';",
                    TABLES[table]
                )
            }
            Self::Delete(id) => {
                format!(
                    "DELETE FROM {} WHERE name = 'r{id}';",
                    TABLES[world[&id][TABLE]]
                )
            }
        }
    }
}

fn children(world: &World, parent: usize) -> impl Iterator<Item = (&usize, &Row)> {
    world.iter().filter(move |it| it.1[PARENT] == parent)
}

fn line(world: &World, id: usize) -> String {
    let [table, key, number, value, parent] = world[&id];
    let last = match table {
        POSTS | BILLS => format!("r{parent}"),
        _ => (children(world, id)
            .filter(|it| it.1[TABLE] == POSTS)
            .count())
        .to_string(),
    };
    format!("r{id},{key},{value},{number},{last}")
}

fn lines(world: &World) -> Vec<String> {
    let mut lines = Vec::from_iter(world.keys().map(|id| line(world, *id)));
    lines.sort();
    lines
}

/// A history that is being made.
struct History {
    random: Rng,
    last_id: usize,
    world: World,
    /// The state before each transaction, its writes and its SQL.
    transactions: Vec<(World, Vec<Write>, String)>,
}

impl History {
    fn new(random: Rng) -> Self {
        let mut history = Self {
            random,
            last_id: 0,
            world: World::new(),
            transactions: vec![Default::default()],
        };
        for table in [0, 0, 0, 0, 0, 1, 1, 1, 1, 2, 2, 2, 3, 3] {
            let insert = history.insert(table);
            history.write(insert);
        }
        history
    }

    fn write(&mut self, writes: Vec<Write>) {
        let (_, all, sql) = self.transactions.last_mut().expect("a transaction");
        for write in writes {
            *sql += &write.sql(&self.world);
            write.apply(&mut self.world);
            all.push(write);
        }
    }

    fn rows(&self, table: usize) -> Vec<usize> {
        let rows = self.world.iter().filter(|it| it.1[TABLE] == table);
        rows.map(|it| *it.0).collect()
    }

    /// Returns the lowest key that is free, so that keys are used again.
    fn free(&self, table: usize, field: usize) -> usize {
        let is_free = |key: &usize| {
            !self
                .rows(table)
                .iter()
                .any(|it| self.world[it][field] == *key)
        };
        let first = if field == KEY { 1 } else { 101 };
        (first..first + 50).find(is_free).expect("a free key")
    }

    fn insert(&mut self, table: usize) -> Vec<Write> {
        let mut row = [table, self.free(table, KEY), 0, self.random.usize(..3), 0];
        match (table, self.random.choice(self.rows(USERS))) {
            (USERS, _) => row[NUMBER] = self.free(table, NUMBER),
            (POSTS | BILLS, None) => return Vec::new(),
            (POSTS | BILLS, Some(parent)) => row[PARENT] = parent,
            _ => {}
        }
        self.last_id += 1;
        vec![Write::Insert(self.last_id, row)]
    }

    /// Returns the writes of one thing that a program or a person does to a table.
    fn action(&mut self, table: usize) -> Vec<Write> {
        let mut rows = self.rows(table);
        self.random.shuffle(&mut rows);
        let [one, other, ..] = rows[..] else {
            return self.insert(table);
        };
        let key = if table == USERS && self.random.bool() {
            NUMBER
        } else {
            KEY
        };
        let step = self.random.usize(1..3);
        let change = |id: &usize| Write::Set(*id, VALUE, (self.world[id][VALUE] + step) % 3);
        match self.random.u8(..16) {
            0..4 => vec![change(&one)],
            4 => rows.iter().map(change).collect(),
            5..8 => vec![Write::Delete(one)],
            8 => rows.into_iter().map(Write::Delete).collect(),
            9 => vec![Write::Set(one, key, self.free(table, key))],
            10 => vec![
                Write::Set(one, key, 99),
                Write::Set(other, key, self.world[&one][key]),
                Write::Set(one, key, self.world[&other][key]),
            ],
            11 if self.world[&one][PARENT] != self.world[&other][PARENT] => {
                vec![Write::Set(one, PARENT, self.world[&other][PARENT])]
            }
            _ => self.insert(table),
        }
    }

    /// Adds a transaction. It sets no row twice, since the history cannot show a write that leaves
    /// a row as it was.
    fn transact(&mut self) {
        (self.transactions).push((self.world.clone(), Vec::new(), String::new()));
        let (mut written, mut table) = (BTreeSet::new(), self.random.usize(..4));
        while written.is_empty() || self.random.u8(..5) < 2 {
            let (writes, mut rows) = (self.action(table), BTreeSet::new());
            for write in &writes {
                let (Write::Insert(id, _) | Write::Set(id, ..) | Write::Delete(id)) = *write;
                rows.insert(id);
                rows.extend(children(&self.world, id).map(|it| *it.0));
            }
            if written.is_disjoint(&rows) {
                written.append(&mut rows);
                self.write(writes);
            }
            if self.random.bool() {
                table = self.random.usize(..4);
            }
        }
    }

    fn state(&self, at: usize) -> &World {
        self.transactions.get(at).map_or(&self.world, |it| &it.0)
    }

    /// Returns the keys of the rows that some transactions have written, and those of their parents.
    fn keys(&self, transactions: std::ops::Range<usize>) -> [BTreeSet<(usize, usize)>; 2] {
        let [mut own, mut parents] = [BTreeSet::new(), BTreeSet::new()];
        let stored = |world: &World, id: &usize| {
            let row = world.get(id)?;
            let key = if row[TABLE] == POSTS { KEY } else { NUMBER };
            Some((line(world, *id), world.get(&row[PARENT]).map(|it| it[key])))
        };
        for [one, other] in transactions.flat_map(|at| [[at, at + 1], [at + 1, at]]) {
            let [one, other] = [self.state(one), self.state(other)];
            for (_, row) in one
                .iter()
                .filter(|it| stored(one, it.0) != stored(other, it.0))
            {
                own.insert((row[TABLE], row[KEY]));
                own.extend((row[TABLE] == USERS).then_some((USERS, row[NUMBER])));
                parents.extend(one.get(&row[PARENT]).map(|it| (USERS, it[KEY])));
            }
        }
        [own, parents]
    }
}

async fn content(shop: &Shop) -> Vec<String> {
    let mut lines = Vec::from_iter(
        shop.rows(CONTENT)
            .await
            .split_whitespace()
            .map(str::to_owned),
    );
    lines.sort();
    lines
}

/// Returns whether the revert took place.
async fn try_revert(shop: &Shop, range: &[String], conflicts: &str, context: &str) -> bool {
    let body = json!({ "transaction": range[0], "through": range.last(), "conflicts": conflicts });
    let reply = shop.post("time_travel/revert", &[], body).await;
    let is_refusal = ["conflicts", "no row is left"]
        .iter()
        .any(|it| reply.text.contains(it));
    assert!(
        reply.status == 200 || (reply.status == 400 && is_refusal),
        "{context}: {}",
        reply.text
    );
    reply.status == 200
}

/// Tries one history. Returns how its later transactions relate to the mistake, and whether the
/// revert took place.
async fn try_history(shop: &Shop, mut random: Rng, label: &str) -> (&'static str, bool) {
    let end = 1 + [1, 1, 1, 2, 3][random.usize(..5)];
    let count = end + random.usize(1..4);
    let mut history = History::new(random);
    (1..count).for_each(|_| history.transact());
    history.transactions[0]
        .2
        .insert_str(0, "DELETE FROM users; DELETE FROM tags;");
    let all = Vec::from_iter(history.transactions.iter().map(|it| &it.2));
    let context = &format!("{label}, transactions 1..{end} of {all:#?}");
    let mut names = Vec::new();
    for sql in all {
        names.push(shop.write(sql).await);
    }
    let ([own, parents], [later, later_parents]) = (history.keys(1..end), history.keys(end..count));
    let kind = if lines(history.state(1)) == lines(history.state(end)) {
        "nothing to revert"
    } else if !own.is_disjoint(&later) {
        "its rows were written since"
    } else if !own.is_disjoint(&later_parents) || !parents.is_disjoint(&later) {
        "only their parents or children were"
    } else {
        "untouched"
    };

    if try_revert(shop, &names[1..end], "stop", context).await {
        let mut replayed = history.state(1).clone();
        let writes = history.transactions[end..].iter().flat_map(|it| &it.1);
        writes.for_each(|it| it.apply(&mut replayed));
        assert_eq!(content(shop).await, lines(&replayed), "{context}");
        return (kind, true);
    }
    assert_ne!(kind, "untouched", "{context}");
    let has_kept = try_revert(shop, &names[1..end], "keep", context).await;
    let found = content(shop).await;
    assert!(
        has_kept || found == lines(&history.world),
        "{context}: {found:?}"
    );
    // Whatever stays, the indexes follow, and no row gets a parent that it has never had.
    let family = |line: &str| {
        let (name, parent) = (line.split(',').next(), line.rsplit_once(",r"));
        (name.map(str::to_owned), parent.map(|it| it.1.to_owned()))
    };
    let known = [history.state(1), &history.world].map(lines).concat();
    let known = BTreeSet::from_iter(known.iter().map(|it| family(it)));
    let stranger = found.iter().find(|it| !known.contains(&family(it)));
    assert_eq!(stranger, None, "{context}: {found:?}");
    (kind, false)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revert_equals_a_replay_of_the_others_or_changes_nothing() {
    let (cells, seed, count) = (start().await, Seed::of("revert"), rounds(30));
    let mut outcomes = BTreeMap::<_, usize>::new();
    for first in (0..count).step_by(HISTORIES_PER_DATABASE) {
        let shop = Shop::new(&cells, &format!("shop-{first}"), SCHEMA).await;
        for at in (first..count).take(HISTORIES_PER_DATABASE) {
            let label = format!("{seed:?}, history {at}");
            let outcome = try_history(&shop, seed.stream(at as u64), &label).await;
            *outcomes.entry(outcome).or_default() += 1;
        }
    }
    eprintln!("histories, and whether they were reverted: {outcomes:?}");
}
