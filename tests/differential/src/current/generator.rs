//! Generates schemas, rows and statements that have one right answer, whichever plan SQLite chooses.
//!
//! - SQLite may keep either of two equal values, such as 'a' and 'A' under NOCASE. So duplicates are removed only under
//!   BINARY, unless the rows are merely counted.
//! - 1 and 1.0 are equal too. So whole reals occur only in REAL columns and in comparisons, and never mix with integers.
//! - SQLite may give a compound the affinity of any of its arms. So all arms have the same types.
//! - A LIMIT, a frame of rows and `group_concat` get an order in which only identical rows tie.

use std::collections::HashMap;
use std::sync::LazyLock;

use fastrand::Rng;

/// The queries and writes of one program.
const STATEMENTS: usize = 200;
/// The columns of every table, and in part of every view, so that any two can be joined with USING.
const NAMES: [&str; 4] = ["a", "b", "id", "c"];

/// The alternatives of each rule.
static GRAMMAR: LazyLock<HashMap<&str, Vec<&str>>> = LazyLock::new(|| {
    let (mut rules, mut name) = (HashMap::<_, Vec<_>>::new(), "");
    let lines = include_str!("grammar.txt").lines();
    for mut line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if !line.starts_with(' ') {
            (name, line) = line.split_once(':').expect("a rule has a name");
        }
        rules
            .entry(name)
            .or_default()
            .extend(line.trim().split(" | "));
    }
    rules
});

/// A generated statement.
#[derive(Clone, PartialEq)]
pub(super) struct Generated {
    pub(super) sql: String,
    /// The rows are sorted by this many leading columns. Rows that are identical in those may come in any order.
    pub(super) sorted_by: usize,
}

#[derive(Clone, Copy, PartialEq)]
struct Type {
    affinity: &'static str,
    collation: &'static str,
}

const COMPUTED: Type = Type {
    affinity: "",
    collation: "BINARY",
};
const INTEGER: Type = Type {
    affinity: "INTEGER",
    ..COMPUTED
};

/// A table, view or subquery.
#[derive(Clone)]
struct Source {
    sql: String,
    columns: Vec<(&'static str, Type)>,
}

/// The columns that an expression may use.
#[derive(Clone, Default)]
struct Scope {
    own: Vec<(String, Type)>,
    /// The columns that only comparisons use: those of outer queries, and those that USING has merged.
    others: Vec<String>,
    /// Terms of an ORDER BY under which only identical rows tie.
    identity: Vec<String>,
}

/// What is done with the rows of a query.
#[derive(Clone, Copy, PartialEq)]
enum Use {
    All,
    First,
    Count,
}

struct Generator {
    rng: Rng,
    tables: Vec<Source>,
    views: Vec<Source>,
    /// The sources that the statement may still read. This bounds its length and its running time.
    sources_left: i32,
    aliases: usize,
    last_column: String,
    program: Vec<Generated>,
}

/// Returns the program of a seed, which runs on an empty database.
pub(super) fn program(seed: u64) -> Vec<Generated> {
    let mut generator = Generator {
        rng: Rng::with_seed(seed),
        tables: Vec::new(),
        views: Vec::new(),
        sources_left: 0,
        aliases: 0,
        last_column: String::new(),
        program: Vec::new(),
    };
    generator.schema();
    for _ in 0..STATEMENTS {
        generator.statement();
    }
    generator.add("SELECT * FROM log", &Scope::default());
    generator.add("PRAGMA integrity_check", &Scope::default());
    generator.program
}

impl Source {
    fn new(sql: String, types: &[Type]) -> Self {
        let columns = NAMES.into_iter().zip(types.iter().copied()).collect();
        Self { sql, columns }
    }

    /// Returns the scope that has its columns under each of the prefixes.
    fn scope(&self, prefixes: &[&str]) -> Scope {
        let mut scope = Scope::default();
        for prefix in prefixes {
            let columns = self.columns.iter();
            scope
                .own
                .extend(columns.map(|(name, kind)| (format!("{prefix}{name}"), *kind)));
        }
        scope
    }
}

impl Scope {
    fn columns(&self, fits: impl Fn(Type) -> bool) -> Vec<String> {
        let fitting = self.own.iter().filter(|(_, kind)| fits(*kind));
        fitting.map(|(name, _)| name.clone()).collect()
    }

    fn visible(&self) -> Vec<String> {
        [self.columns(|_| true), self.others.clone()].concat()
    }
}

impl Generator {
    fn one_in(&mut self, count: u32) -> bool {
        self.rng.u32(..count) == 0
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.rng.usize(..items.len())].clone()
    }

    /// Whether to read a further source.
    fn grows(&mut self, one_in: u32) -> bool {
        self.sources_left > 0 && self.one_in(one_in)
    }

    /// Expands a text in the notation of the grammar.
    fn expand(&mut self, mut text: &str, scope: &Scope) -> String {
        let mut sql = String::new();
        while let Some(at) = text.find(['{', '[']) {
            sql += &text[..at];
            let end = if text[at..].starts_with('{') {
                '}'
            } else {
                ']'
            };
            let (inner, rest) = text[at + 1..].split_once(end).expect("brackets are closed");
            if end == '}' {
                sql += &self.part(inner, scope);
            } else if self.one_in(3) {
                sql += &self.expand(inner, scope);
            }
            text = rest;
        }
        sql + text
    }

    fn part(&mut self, name: &str, scope: &Scope) -> String {
        match name {
            "column" => {
                self.last_column = self.pick(&scope.own).0;
                self.last_column.clone()
            }
            "same" => self.last_column.clone(),
            // This is a column that holds no whole real.
            "plain" => match self.pick(&scope.own) {
                (name, kind) if kind.affinity == "REAL" => format!("CAST({name} AS INT)"),
                (name, _) => name,
            },
            "visible" => self.pick(&scope.visible()),
            "identity" => scope.identity.join(", "),
            "predicate" if self.grows(2) => self.part("with_subquery", scope),
            "predicate" => self.part("comparison", scope),
            "one_column" => self.subquery(1, scope, Use::All).sql,
            "two_columns" => self.subquery(2, scope, Use::All).sql,
            "scalar" => self.subquery(1, scope, Use::First).sql,
            "one_row" => self.subquery(2, scope, Use::First).sql,
            "counted" => self.subquery(1, scope, Use::Count).sql,
            rule => {
                let alternative = self.pick(&GRAMMAR[rule]);
                self.expand(alternative, scope)
            }
        }
    }

    fn add(&mut self, text: &str, scope: &Scope) {
        let sql = self.expand(text, scope);
        self.program.push(Generated { sql, sorted_by: 0 });
    }

    fn schema(&mut self) {
        let none = &Scope::default();
        self.add("CREATE TABLE log (a, b)", none);
        let kinds = [(); 4].map(|()| {
            let affinity =
                self.pick(&["INTEGER", "TEXT", "TEXT", "TEXT", "REAL", "NUMERIC", "BLOB"]);
            let collation = self.pick(&["BINARY", "BINARY", "BINARY", "NOCASE", "NOCASE", "RTRIM"]);
            Type {
                affinity,
                collation,
            }
        });
        for name in &GRAMMAR["table"] {
            self.table(name, &kinds);
        }
        self.add("CREATE VIEW stacked AS {stacked}", none);
        // No view reads another, because the rows of their joins would multiply.
        self.views = Vec::from(["v0", "v1", "v2"].map(|name| {
            let (query, view) = self.view(name);
            self.add(&format!("CREATE VIEW {name} AS {query}"), none);
            view
        }));
        if self.one_in(3) {
            self.add("ANALYZE", none);
        }
    }

    fn table(&mut self, name: &str, kinds: &[Type]) {
        let types = NAMES.map(|name| {
            if name == "id" {
                INTEGER
            } else {
                self.pick(kinds)
            }
        });
        let mut table = Source::new(name.to_owned(), &types);
        let define = |(name, kind): &(&str, Type)| {
            format!("{name} {} COLLATE {}", kind.affinity, kind.collation)
                .replace(" COLLATE BINARY", "")
        };
        let mut columns: Vec<_> = table.columns.iter().map(define).collect();
        let stored = table.scope(&[""]);
        if self.one_in(3) {
            let generated = ("g", self.pick(kinds));
            columns.push(define(&generated) + " AS ({computed})[ STORED]");
            table.columns.push(generated);
        }
        self.add(
            &format!("CREATE TABLE {name} ({}{{key}}", columns.join(", ")),
            &stored,
        );
        for number in 0..self.rng.u32(..4) {
            self.add(
                &format!("CREATE INDEX {name}_{number} ON {name} {{index}}"),
                &table.scope(&[""]),
            );
        }
        if self.one_in(3) {
            let body = "BEGIN INSERT INTO log VALUES ({column}, {computed}); END";
            let trigger = format!("CREATE TRIGGER {name}_log {{moment}} UPDATE ON {name} {body}");
            self.add(&trigger, &table.scope(&["old.", "new."]));
        }
        self.tables.push(table);
        self.insert(name);
    }

    fn insert(&mut self, table: &str) {
        let rows = ["({id}, {values})"; 9].join(", ");
        self.add(
            &format!("INSERT OR IGNORE INTO {table} (id, a, b, c) VALUES {rows}"),
            &Scope::default(),
        );
    }

    /// Returns the query of a view or common table expression, and the source that reads it.
    fn view(&mut self, name: &str) -> (String, Source) {
        self.sources_left = 2;
        let mut view = self.subquery(3, &Scope::default(), Use::All);
        (std::mem::replace(&mut view.sql, name.to_owned()), view)
    }

    fn statement(&mut self) {
        (self.sources_left, self.aliases) = (self.rng.i32(2..=4), 0);
        let none = &Scope::default();
        match self.rng.u32(..20) {
            0 => self.write(),
            1 => self.add("SELECT {date}", none),
            2 => self.add("SELECT count(*) FROM ({counted})", none),
            3..=6 => {
                let (from, scope) = self.rows(none);
                let results = self.pick(&[
                    "*",
                    "{visible}, {visible}",
                    "{left}, {condition}",
                    "{indexed}",
                ]);
                self.add(&format!("SELECT {results} {from}"), &scope);
            }
            16.. => self.add("{short_query}", none),
            choice => {
                let views = self.views.clone();
                let mut sql = String::new();
                if choice < 9 {
                    let (query, view) = self.view("w");
                    self.views = vec![view];
                    let hint = self.pick(&["", "MATERIALIZED ", "NOT MATERIALIZED "]);
                    sql = format!("WITH w AS {hint}({query}) ");
                    self.sources_left = 3;
                }
                let width = self.rng.usize(1..=3);
                let (types, sorted_by) = (self.types(width), self.rng.usize(..=width));
                sql += &self.compound(&types, none, Use::All);
                sql += &self.order(&types[..sorted_by]);
                if sorted_by == width {
                    sql += &self.expand("[ LIMIT 3 OFFSET {small}]", none);
                }
                self.program.push(Generated { sql, sorted_by });
                self.views = views;
            }
        }
    }

    fn write(&mut self) {
        let table = self.pick(&self.tables.clone());
        let (name, own) = (&table.sql, &format!("{}.", table.sql));
        let (text, prefixes): (_, &[&str]) = match self.rng.u32(..8) {
            0 | 1 => ("DELETE FROM @ WHERE {condition}", &[own]),
            2 | 3 => ("UPDATE @ SET {assigned} = {new} WHERE {condition}", &[own]),
            4 => (
                "UPDATE @ SET c = {new} FROM @ o WHERE o.id = @.b AND {condition}",
                &[own, "o."],
            ),
            5 => (
                "INSERT OR {conflict} INTO @ (id, a, b, c) SELECT 6 - id, a, {new}, {new} FROM @ WHERE {condition} ORDER BY id",
                &[own],
            ),
            _ => (
                "INSERT INTO @ (id, a, b, c) VALUES ({id}, {text}, {value}, {value})[, ({id}, {values})] {upsert}",
                &[own, "excluded."],
            ),
        };
        self.add(
            &(text.replace('@', name) + "[ RETURNING *]"),
            &table.scope(prefixes),
        );
        self.add(&format!("SELECT * FROM {name}"), &Scope::default());
        if text.starts_with("DELETE") && !self.one_in(5) {
            self.insert(name);
        }
    }

    fn types(&mut self, width: usize) -> Vec<Type> {
        let columns = self.tables.iter().flat_map(|table| &table.columns);
        let kinds: Vec<_> = columns
            .map(|(_, kind)| *kind)
            .chain([COMPUTED; 6])
            .collect();
        (0..width).map(|_| self.pick(&kinds)).collect()
    }

    fn subquery(&mut self, width: usize, outer: &Scope, usage: Use) -> Source {
        let types = self.types(width);
        let mut sql = self.compound(&types, outer, usage);
        if usage == Use::First || self.one_in(3) {
            sql += &self.order(&types);
            let limit = match usage {
                Use::First => " LIMIT 1[ OFFSET {small}]",
                Use::All | Use::Count => self.pick(&["", " LIMIT 9", " LIMIT 3 OFFSET {small}"]),
            };
            sql += &self.expand(limit, outer);
        }
        Source::new(sql, &types)
    }

    /// Returns an ORDER BY of leading results, under which only identical values tie.
    fn order(&mut self, types: &[Type]) -> String {
        let (mut terms, mut tie_breakers) = (Vec::new(), Vec::new());
        for (number, kind) in (1..).zip(types) {
            let collate = if self.one_in(6) { " {collate}" } else { "" };
            terms.push(format!("{number}{collate} {{direction}}"));
            if kind.collation != "BINARY" || !collate.is_empty() {
                tie_breakers.push(format!("{number} COLLATE BINARY"));
            }
        }
        if terms.is_empty() {
            return String::new();
        }
        let terms = [terms, tie_breakers].concat().join(", ");
        self.expand(&format!(" ORDER BY {terms}"), &Scope::default())
    }

    fn compound(&mut self, types: &[Type], outer: &Scope, usage: Use) -> String {
        let may_merge = usage == Use::Count || types.iter().all(|kind| kind.collation == "BINARY");
        let mut arms = 1;
        while self.grows(4) {
            arms += 1;
            self.sources_left -= i32::from(arms > 2);
        }
        let mut sql = self.select(types, outer, may_merge);
        for _ in 1..arms {
            sql += match may_merge && !self.one_in(3) {
                true => self.pick(&[" UNION ", " UNION ", " EXCEPT ", " INTERSECT "]),
                false => " UNION ALL ",
            };
            sql += &self.select(types, outer, may_merge);
        }
        sql
    }

    /// Returns a SELECT whose results have the types. With `may_merge`, any of several equal rows may stand for them all.
    fn select(&mut self, types: &[Type], outer: &Scope, may_merge: bool) -> String {
        let (mut rest, scope) = self.rows(outer);
        let is_grouped = may_merge && self.one_in(3);
        let (mut results, mut keys, mut window) = (Vec::new(), Vec::new(), "{window}");
        for (at, &kind) in types.iter().enumerate() {
            let result = if kind != COMPUTED {
                keys.push((at + 1).to_string());
                self.typed(kind, &scope)
            } else if is_grouped {
                "{aggregate}".to_owned()
            } else if self.one_in(3) {
                // Two windows could number identical rows differently.
                std::mem::replace(&mut window, "{window_of_peers}").to_owned()
            } else if self.grows(4) {
                "(SELECT count(*) FROM ({counted}))".to_owned()
            } else {
                self.pick(&["{computed}", "{computed}", "{value}"])
                    .to_owned()
            };
            results.push(format!("{result} AS {}", NAMES[at]));
        }
        if self.one_in(4) {
            keys.push("{left}".to_owned());
        }
        if is_grouped && !keys.is_empty() {
            rest += &format!(
                " GROUP BY {}[ HAVING {{aggregate}} {{compare}} {{small}}]",
                keys.join(", ")
            );
        }
        let distinct = if may_merge { "[DISTINCT ]" } else { "" };
        self.expand(
            &format!("SELECT {distinct}{} {rest}", results.join(", ")),
            &scope,
        )
    }

    /// Returns an expression of the type, which is a bare column if possible.
    fn typed(&mut self, kind: Type, scope: &Scope) -> String {
        if let Some(column) = self.rng.choice(scope.columns(|other| other == kind)) {
            return column;
        }
        let similar = self
            .rng
            .choice(scope.columns(|other| other.affinity == kind.affinity));
        let value = similar.unwrap_or_else(|| match kind.affinity {
            "BLOB" => "CAST(NULL AS BLOB)".to_owned(),
            affinity => format!("CAST({{plain}} AS {affinity})"),
        });
        format!("{value} COLLATE {}", kind.collation)
    }

    /// Returns a FROM clause, perhaps with a WHERE, and the columns that it provides.
    fn rows(&mut self, outer: &Scope) -> (String, Scope) {
        let mut scope = Scope {
            others: outer.visible(),
            ..Scope::default()
        };
        // An outer column without a table's name would be hidden by the columns here.
        scope.others.retain(|name| name.contains('.'));
        let mut sql = format!("FROM {}", self.source(&mut scope));
        let using = self.one_in(4).then(|| self.pick(&["a", "b", "id", "a, b"]));
        while self.grows(2) {
            let (left, known) = (self.pick(&scope.own).0, scope.own.len());
            let source = self.source(&mut scope);
            let right = self.pick(&scope.own[known..]).0;
            let constraint = match (using, self.rng.u32(..8)) {
                (Some(columns), _) => format!(" USING ({columns})"),
                (None, 0) => String::new(),
                (None, 1) => " ON {condition}".to_owned(),
                (None, 2..=4) => format!(" ON {left} = {right}"),
                (None, _) => format!(" ON {right} {{compare}} {left}[ AND {{predicate}}]"),
            };
            sql += &self.expand(&format!(" {{join}} {source}{constraint}"), &scope);
        }
        let merged = using.into_iter().flat_map(|columns| columns.split(", "));
        scope
            .others
            .extend(merged.cycle().take(6).map(str::to_owned));
        if self.one_in(2) {
            sql += &self.expand(" WHERE {condition}", &scope);
        }
        (sql, scope)
    }

    /// Returns a source with a new alias, and adds its columns to the scope.
    fn source(&mut self, scope: &mut Scope) -> String {
        self.aliases += 1;
        let alias = format!("x{}", self.aliases);
        self.sources_left -= 1;
        let (source, identity) = if !self.views.is_empty() && self.one_in(4) {
            self.sources_left -= 1;
            (self.pick(&self.views.clone()), &NAMES[..3])
        } else if self.grows(6) {
            let mut source = self.subquery(3, &Scope::default(), Use::All);
            source.sql = format!("({})", source.sql);
            (source, &NAMES[..3])
        } else {
            (self.pick(&self.tables.clone()), &["id"][..])
        };
        scope.own.extend(source.scope(&[&format!("{alias}.")]).own);
        for (name, kind) in source
            .columns
            .iter()
            .filter(|(name, _)| identity.contains(name))
        {
            let collate = if kind.collation == "BINARY" {
                ""
            } else {
                " COLLATE BINARY"
            };
            scope.identity.push(format!("{alias}.{name}{collate}"));
        }
        format!("{} {alias}", source.sql)
    }
}
