//! Random databases are exported and imported. Queries must give the same results on both, also after more writes.

use tidemark_host::TempDir;

use super::{answers, assert_same, export, has_shell, import, shell};
use crate::support::{Node, Random};

const SEEDS: u64 = 60;
const WORDS: [&str; 10] = [
    "tide", "marsh", "quay", "gulls", "ebb", "neaps", "moor", "buoys", "O'Hara", "weir",
];

/// The SQL for a random database: setup statements, queries, and later writes.
pub(crate) struct Recipe {
    random: Random,
    /// Whether to use features that Debian's older sqlite3 lacks, such as vectors.
    is_new: bool,
    makes: Vec<String>,
    asks: Vec<String>,
    /// Queries whose results match only until the next write.
    asks_first: Vec<String>,
    writes: Vec<String>,
}

impl Recipe {
    pub(crate) fn new(seed: u64, is_new: bool) -> Self {
        let mut recipe = Self {
            random: Random(seed),
            is_new,
            makes: Vec::new(),
            asks: Vec::new(),
            asks_first: Vec::new(),
            writes: Vec::new(),
        };
        recipe.make("CREATE TABLE log(id INTEGER PRIMARY KEY AUTOINCREMENT, what)");
        recipe.ask("SELECT id || quote(what) FROM log ORDER BY id");
        for table in 0..=recipe.below(3) {
            recipe.table(table);
        }
        recipe.boxes();
        if is_new {
            recipe.vectors();
        }
        recipe.ask("SELECT name || seq FROM sqlite_sequence ORDER BY name");
        recipe.ask("PRAGMA integrity_check");
        recipe
    }

    /// Returns a random prefix of the setup statements as one script, and a list of all statements.
    pub(crate) fn begun(&mut self) -> (String, Vec<String>) {
        let some = usize::try_from(self.below(self.makes.len() as u64)).unwrap() + 1;
        let begun = self.makes[..some].join(";\n");
        let all = [&self.makes, &self.asks, &self.writes];
        (begun, all.into_iter().flatten().cloned().collect())
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    fn one_of<T: Copy>(&mut self, from: &[T]) -> T {
        from[usize::try_from(self.below(from.len() as u64)).unwrap()]
    }

    fn text(&mut self) -> String {
        let words = (0..=self.below(5)).map(|_| self.one_of(&WORDS).replace('\'', "''"));
        words
            .collect::<Vec<_>>()
            .join(self.one_of(&[" ", ", ", "\n"]))
    }

    fn make(&mut self, sql: impl Into<String>) {
        self.makes.push(sql.into());
    }

    fn ask(&mut self, sql: impl Into<String>) {
        self.asks.push(sql.into());
    }

    fn table(&mut self, number: u64) {
        let (key, is_text, tail) = self.one_of(&[
            ("id INTEGER PRIMARY KEY", false, ""),
            ("id INTEGER PRIMARY KEY AUTOINCREMENT", false, ""),
            ("id INTEGER PRIMARY KEY DESC", false, ""),
            ("id", false, ""),
            ("id TEXT PRIMARY KEY", true, ""),
            ("id TEXT PRIMARY KEY", true, " WITHOUT ROWID"),
        ]);
        let kept = self.one_of(&["", " STORED"]);
        let name = format!("t{number}");
        self.make(format!(
            "CREATE TABLE {name}({key}, a TEXT, n, both AS (a || '-' || n){kept}){tail}"
        ));
        self.make(format!(
            "CREATE INDEX by_n{number} ON {name}(n) WHERE n > 3"
        ));
        self.make(format!(
            "CREATE VIEW v{number} AS SELECT a, count(*) AS c FROM {name} GROUP BY a"
        ));
        self.ask(format!("SELECT quote(a) || c FROM v{number} ORDER BY a"));
        self.ask(format!("SELECT n FROM {name} WHERE n > 3 ORDER BY n"));
        let has_rowid = tail.is_empty();
        let order = if has_rowid { "rowid" } else { "id" };
        let all = format!("quote({order}) || quote(id) || quote(a) || quote(n) || quote(both)");
        self.ask(format!("SELECT hex({all}) FROM {name} ORDER BY {order}"));
        for row in 0..self.below(40) {
            let id = if is_text {
                format!("'k{row}'")
            } else {
                format!("{}", row * 3)
            };
            let (text, n) = (self.text(), self.below(9));
            self.make(format!(
                "INSERT INTO {name}(id, a, n) VALUES({id}, '{text}', {n})"
            ));
        }
        // From here on rowids have gaps.
        let gone = self.below(9);
        self.make(format!("DELETE FROM {name} WHERE n = {gone}"));
        if has_rowid {
            self.search(number, &name);
        }
        self.make(format!(
            "CREATE TRIGGER on{number} AFTER INSERT ON {name} BEGIN INSERT INTO log(what) VALUES(new.a || '; END'); END"
        ));
        self.make(format!(
            "CREATE TRIGGER changed{number} BEFORE UPDATE OF n ON {name} WHEN new.n > old.n BEGIN \
             INSERT INTO log(what) VALUES(old.n || '->' || new.n); END"
        ));
        self.make(format!(
            "CREATE TRIGGER through{number} INSTEAD OF DELETE ON v{number} BEGIN \
             DELETE FROM {name} WHERE a = old.a; END"
        ));
        // In some tables these conditions match no rows.
        self.writes.push(format!(
            "UPDATE {name} SET n = n + 1 WHERE n < 6; DELETE FROM v{number} WHERE c > 1; \
             INSERT INTO log(what) VALUES('changed')"
        ));
        let text = self.text();
        let id = if is_text { "'new'" } else { "1000" };
        self.writes.push(format!(
            "INSERT INTO {name}(id, a, n) VALUES({id}, '{text}', 5)"
        ));
    }

    /// Adds a full-text index of a random form, with random options, over some of the table's rows.
    fn search(&mut self, number: u64, table: &str) {
        let name = format!("f{number}");
        let forms = [
            "",
            ", content=''",
            ", content='TABLE'",
            ", content='', contentless_delete=1",
        ];
        let known = if self.is_new { 4 } else { 3 };
        let content = self.one_of(&forms[..known]);
        let more = self.one_of(&[
            "",
            ", detail=none",
            ", detail=column, columnsize=0",
            ", tokenize='porter', prefix='2 3'",
            ", tokenize = 'trigram'",
        ]);
        // `contentless_delete` and `columnsize` cannot be combined.
        let more = match content.contains("contentless_delete") && more.contains("columnsize") {
            true => "",
            false => more,
        };
        let content = content.replace("TABLE", table);
        self.make(format!(
            "CREATE VIRTUAL TABLE {name} USING fts5(a{content}{more})"
        ));
        self.make(format!(
            "INSERT INTO {name}({name}, rank) VALUES('pgsz', 64), ('automerge', 2)"
        ));
        self.make(format!(
            "CREATE VIRTUAL TABLE words{number} USING fts5vocab({name}, 'row')"
        ));
        self.ask(format!(
            "SELECT term || doc FROM words{number} ORDER BY term"
        ));
        if !more.contains("columnsize") {
            self.make(format!(
                "INSERT INTO {name}({name}, rank) VALUES('rank', 'bm25(3.0)')"
            ));
        }
        let some = self.one_of(&["1", "rowid % 2", "n > 4"]);
        self.make(format!(
            "INSERT INTO {name}(rowid, a) SELECT rowid, a FROM {table} WHERE {some}"
        ));
        // Skip words with an apostrophe: they are phrases, which only an index with token positions can find.
        for word in WORDS.iter().filter(|word| !word.contains('\'')) {
            self.ask(format!("SELECT rowid FROM {name}('{word}') ORDER BY rowid"));
        }
        self.ask(format!(
            "SELECT group_concat(k || v) FROM {name}_config ORDER BY k"
        ));
        self.writes.push(format!(
            "INSERT INTO {name}(rowid, a) VALUES(5000, 'the quay at ebb')"
        ));
    }

    fn boxes(&mut self) {
        let module = self.one_of(&["rtree", "rtree_i32"]);
        self.make(format!(
            "CREATE VIRTUAL TABLE boxes USING {module}(id, x0, x1, y0, y1, +label)"
        ));
        for id in 0..self.below(200) {
            let (x, y) = (self.below(1000), self.below(1000));
            let (x, y) = (x as f64 / 7.0, y as f64 / 7.0);
            let (right, top) = (x + 3.3, y + 0.1);
            self.make(format!(
                "INSERT INTO boxes VALUES({}, {x:?}, {right:?}, {y:?}, {top:?}, 'b{id}')",
                id * 2
            ));
        }
        for _ in 0..5 {
            let (x, y) = (self.below(140), self.below(140));
            self.ask(format!(
                "SELECT id || label FROM boxes WHERE x1 > {x} AND y0 < {y} ORDER BY id"
            ));
        }
        self.writes
            .push("INSERT INTO boxes VALUES(9999, 1, 2, 3, 4, 'new')".to_owned());
    }

    fn vector(&mut self) -> String {
        let mut number = || self.below(1_000_000) as f64 / 1000.0 - 500.0;
        format!("vector32('[{}, {}, {}]')", number(), number(), number())
    }

    fn vectors(&mut self) {
        let key = self.one_of(&[
            "name TEXT",
            "name TEXT PRIMARY KEY",
            "id INTEGER PRIMARY KEY, name TEXT",
        ]);
        self.make(format!("CREATE TABLE near({key}, e F32_BLOB(3))"));
        self.make("CREATE INDEX near_e ON near(libsql_vector_idx(e, 'metric=l2'))");
        for row in 0..self.below(40) {
            let vector = self.vector();
            self.make(format!(
                "INSERT INTO near(name, e) VALUES('n{row}', {vector})"
            ));
        }
        let gone = self.below(5);
        self.make(format!("DELETE FROM near WHERE rowid % 5 = {gone}"));
        // libSQL starts each search and insert at a random row, so results in a small graph vary. Compare the stored graph instead.
        self.asks_first.push(
            "SELECT coalesce(group_concat(index_key || hex(data)), '') FROM (SELECT * FROM near_e_shadow ORDER BY index_key)"
                .into(),
        );
        let vector = self.vector();
        self.writes
            .push(format!("INSERT INTO near(name, e) VALUES('new', {vector})"));
        self.ask(format!(
            "SELECT count(*) > 0 FROM vector_top_k('near_e', {vector}, 1) AS k JOIN near ON near.rowid = k.id"
        ));
        self.ask("SELECT count(*) FROM near_e_shadow");
    }
}

#[test]
fn random_databases_answer_alike_after_an_export_and_an_import() {
    for seed in 0..SEEDS {
        let recipe = Recipe::new(seed, seed % 2 == 0);
        let mut node = Node::new();
        node.commit(&recipe.makes.join(";\n"));
        let text = export(&node);
        let mut copy = Node::new();
        import(&mut copy, &text);
        let want = answers(&node, &recipe.asks);
        eprintln!("seed {seed}");
        assert_same(&recipe.asks, &answers(&copy, &recipe.asks), &want);
        let first = &recipe.asks_first;
        assert_same(first, &answers(&copy, first), &answers(&node, first));
        for write in &recipe.writes {
            node.commit(write);
            copy.commit(write);
        }
        assert_same(
            &recipe.asks,
            &answers(&copy, &recipe.asks),
            &answers(&node, &recipe.asks),
        );
    }
}

#[test]
fn random_databases_answer_alike_in_the_shell_and_back_from_there() {
    if !has_shell() {
        return;
    }
    let directory = TempDir::new().unwrap();
    for seed in 1000..1000 + SEEDS / 4 {
        let recipe = Recipe::new(seed, false);
        let mut node = Node::new();
        node.commit(&recipe.makes.join(";\n"));
        let file = directory.path().join(format!("{seed}.db"));
        shell(&file, &format!("BEGIN;\n{}COMMIT;\n", export(&node)));
        eprintln!("seed {seed}");
        let ask = |question: &String| {
            let printed = shell(&file, &format!("{question};"));
            printed.strip_suffix('\n').unwrap_or(&printed).to_owned()
        };
        let got: Vec<_> = recipe.asks.iter().map(ask).collect();
        assert_same(&recipe.asks, &got, &answers(&node, &recipe.asks));
        let mut back = Node::new();
        import(&mut back, &shell(&file, ".dump --preserve-rowids\n"));
        let got = answers(&back, &recipe.asks);
        assert_same(&recipe.asks, &got, &answers(&node, &recipe.asks));
    }
}
