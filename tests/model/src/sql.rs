//! Generates SQL from the lines of `sql.txt`.

use std::cell::RefCell;
use std::sync::LazyLock;

use crate::judge::Session;
use crate::random::Random;

/// Always writes, and never needs a new page.
pub(crate) const TOUCH: &str = "UPDATE counter SET n = n + 1 RETURNING n AS touched";
pub(crate) const VACUUM: &str = "VACUUM";
const WORDS: [&str; 5] = ["red", "Red", "blue", "green", "it''s"];
/// How many lines are tried before one that fails is taken.
const TRIES_MAX: usize = 8;
/// How many lines are kept to be sent again, so that they meet the nodes' cached statements.
const RECENT_MAX: usize = 12;

crate::listed! {
    /// A section of `sql.txt`.
    pub(crate) enum Topic {
        Rows,
        Tables,
        Cascades,
        Indexes,
        Rebuilds,
        Triggers,
        Search,
        Boxes,
        Vectors,
        Statistics,
        Vacuum,
        Large,
    }
}

/// A line of `sql.txt`, or a choice that was made from it.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) topic: Topic,
    only_reads: bool,
    /// The line as the file has it.
    pattern: &'static str,
    text: String,
}

static LINES: LazyLock<Vec<Line>> = LazyLock::new(|| {
    let (mut lines, mut topic) = (Vec::new(), Topic::Rows);
    let texts = include_str!("sql.txt").lines();
    for text in texts.filter(|it| !it.is_empty() && !it.starts_with('#')) {
        if text.starts_with('[') {
            let named = Topic::ALL.iter().find(|it| format!("[{it:?}]") == text);
            topic = *named.unwrap_or_else(|| panic!("{text} is no topic"));
            continue;
        }
        let weighted = text.split_once("* ");
        let weighted = weighted.and_then(|(weight, rest)| Some((weight.parse().ok()?, rest)));
        let (weight, text) = weighted.unwrap_or((1, text));
        let line = Line {
            topic,
            only_reads: text.starts_with('?'),
            pattern: text.trim_start_matches("? "),
            text: String::new(),
        };
        lines.extend(std::iter::repeat_n(line, weight));
    }
    lines
});

/// Makes the SQL of one client.
pub(crate) struct Generator {
    random: Random,
    topics: RefCell<Vec<Topic>>,
    recent: RefCell<Vec<Line>>,
}

impl Generator {
    pub(crate) fn new(seed: u64, topics: &[Topic]) -> Self {
        let generator = Self {
            random: Random::new(seed),
            topics: RefCell::default(),
            recent: RefCell::default(),
        };
        generator.set_topics(topics);
        generator
    }

    pub(crate) fn set_topics(&self, topics: &[Topic]) {
        // A fifth of the SQL is about rows, since most else needs some.
        let chosen = |topic: &Topic| [Topic::Rows, *topic, *topic, *topic, *topic];
        let all = topics
            .iter()
            .flat_map(chosen)
            .filter(|it| *it != Topic::Vacuum);
        self.topics.replace(all.collect());
    }

    /// Chooses a line that writes, and runs it in `session`. It usually succeeds there.
    pub(crate) fn write(&self, session: &Session) -> Line {
        self.first_that_runs(session, || self.any(false))
    }

    /// Like [`Self::write`], for a line that changes the schema. Its topic is any but that of rows.
    pub(crate) fn migration(&self, session: &Session) -> Line {
        let is_ddl = |line: &&Line| {
            ["CREATE", "ALTER", "DROP"]
                .iter()
                .any(|it| line.pattern.starts_with(it))
        };
        let all = Vec::from_iter(LINES.iter().filter(is_ddl));
        self.first_that_runs(session, || self.fill(self.random.pick(&all)))
    }

    /// Chooses a query. It usually succeeds in `session`.
    pub(crate) fn query(&self, session: &Session) -> Line {
        self.first_that_runs(session, || self.any(true))
    }

    fn first_that_runs(&self, session: &Session, choose: impl Fn() -> Line) -> Line {
        let tries = if self.random.one_in(30) { 0 } else { TRIES_MAX };
        let mut lines = std::iter::repeat_with(&choose);
        let runs = |line: &Line| line.statements().all(|sql| session.run(&sql).is_ok());
        let found = lines.by_ref().take(tries).find(runs);
        let line = found.unwrap_or_else(&choose);
        let mut recent = self.recent.borrow_mut();
        recent.push(line.clone());
        if recent.len() > RECENT_MAX {
            recent.remove(0);
        }
        line
    }

    fn any(&self, only_reads: bool) -> Line {
        let recent = self.recent.borrow();
        let recent = Vec::from_iter(recent.iter().filter(|it| it.only_reads == only_reads));
        // Programs repeat their statements, with the same values or with others.
        match self.random.below(5) {
            0 if !recent.is_empty() => return self.random.pick(&recent).clone(),
            1 if !recent.is_empty() => return self.fill(self.random.pick_recent(&recent)),
            _ => {}
        }
        let topic = self.random.pick(&self.topics.borrow());
        let fits = |line: &&Line| line.topic == topic && line.only_reads == only_reads;
        self.fill(self.random.pick(&Vec::from_iter(LINES.iter().filter(fits))))
    }

    /// Replaces the placeholders of a line.
    fn fill(&self, line: &Line) -> Line {
        let (random, mut text) = (&self.random, line.pattern.to_owned());
        while let Some((before, rest)) = text.split_once('{') {
            let (choices, after) = rest.split_once('}').expect("a brace is closed");
            // The operator `||` has spaces around it, and an empty choice does not.
            let choices = choices.replace(" || ", "\0");
            let choice = random.pick(&Vec::from_iter(choices.split('|')));
            text = [before, &choice.replace('\0', " || "), after].concat();
        }
        let table = random.pick(&[0, 0, 0, 1, 2]);
        for (name, value) in [
            ("$t", format!("t{table}")),
            ("$u", format!("t{}", (table + 1 + random.below(2)) % 3)),
            ("$i", format!("i{}", random.below(3))),
            ("$g", format!("g{}", random.below(2))),
            ("$c", format!("c{}", random.below(2))),
            ("$k", random.within(1..25).to_string()),
        ] {
            text = text.replace(name, &value);
        }
        while text.contains("$n") || text.contains("$w") {
            text = text.replacen("$n", &random.below(10).to_string(), 1);
            text = text.replacen("$w", random.pick(&WORDS), 1);
        }
        Line { text, ..*line }
    }
}

impl Line {
    pub(crate) fn statements(&self) -> impl Iterator<Item = String> {
        self.text.split(" ;; ").map(str::to_owned)
    }
}

/// Returns the statements with which every database begins.
pub(crate) fn first_migration(random: &Random) -> Vec<String> {
    let tables = [
        "CREATE TABLE counter (n INTEGER)",
        "INSERT INTO counter VALUES (0)",
        "CREATE TABLE t0 (id INTEGER PRIMARY KEY, a INTEGER, b TEXT)",
    ];
    tables
        .map(str::to_owned)
        .into_iter()
        .chain(release(random))
        .collect()
}

/// Returns a migration that replaces the named statements `fence`, `put` and `get`. The last two take the argument `n`.
pub(crate) fn release(random: &Random) -> Vec<String> {
    let (table, version) = (random.pick(&["t0", "t0", "t1"]), random.below(1000));
    let put = format!("INSERT OR IGNORE INTO {table} (id, a, b) VALUES (:n, {version}, $sub)");
    let fence = "UPDATE counter SET n = n + 1 WHERE $sub NOTNULL RETURNING n AS fence";
    let get =
        format!("SELECT {version} AS version, count(*) FROM {table} WHERE id <= :n OR b = $sub");
    vec![
        "DROP VIEW IF EXISTS tidemark_statements".to_owned(),
        format!(
            "CREATE VIEW tidemark_statements(name, source) AS VALUES ('fence', '-- name: fence\n{fence};'), \
             ('put', '-- name: put(n integer)\n{put};\n{TOUCH};'), ('get', '-- name: get(n integer)\n{get};')"
        ),
    ]
}
