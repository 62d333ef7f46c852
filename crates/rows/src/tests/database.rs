//! A real database, and its content as read through SQL.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tidemark_engine::{Control, ExecuteError, Opened, Owner, Stamp, page_hash, table_layout};
use tidemark_host::TempDir;
use tidemark_protocol::layout::Layout;
use tidemark_protocol::render::{Discard, RowCollector};
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo, Seq, Statement, Transaction, Value, ValueRef};

use crate::{Change, Pages, Queryable, Row, Sink};

const STAMP: Stamp = Stamp {
    request: None,
    proposed_at_ms: 1,
    after: Seq::ZERO,
};

pub(super) struct Database {
    pub(super) file: Arc<Vec<u8>>,
    /// Counts the pages read through [`Pages`].
    pub(super) reads: Cell<usize>,
    opened: Opened,
    _directory: TempDir,
}

pub(super) struct Content {
    pub(super) sql: String,
    pub(super) is_virtual: bool,
    pub(super) has_rowid: bool,
    pub(super) columns: Vec<String>,
    pub(super) key: Vec<usize>,
    /// Each row ends with its rowid, or with NULL.
    pub(super) rows: Vec<Vec<Value>>,
}

impl Database {
    pub(super) fn new(sql: &str) -> Self {
        let directory = TempDir::new().unwrap();
        let id = LocalId::from_bytes([7; 16]);
        let opened = tidemark_engine::Database::open(directory.path(), id, &Default::default());
        let mut database = Self {
            file: Arc::new(Owner::EMPTY_PAGE.to_vec()),
            reads: Cell::new(0),
            opened: opened.unwrap(),
            _directory: directory,
        };
        database.write(sql).unwrap();
        database
    }

    /// Returns the pages that were written.
    pub(super) fn write(&mut self, sql: &str) -> Result<Vec<PageNo>, ExecuteError> {
        let owner = &mut self.opened.owner;
        let written = owner.execute(&statement(sql), &STAMP, &control(), &mut Discard)?;
        Ok(self.apply(written))
    }

    pub(super) fn restore(&mut self, file: &Vec<u8>) -> Vec<PageNo> {
        let pages = (1..).map(PageNo).zip(file.as_chunks().0);
        let hashes: Vec<_> = pages.map(|(page, image)| page_hash(page, image)).collect();
        let written =
            self.opened
                .owner
                .restore(&hashes, |page, into| file.page(page, into), &STAMP, &[]);
        self.apply(written.unwrap())
    }

    fn apply(&mut self, transaction: Option<Transaction>) -> Vec<PageNo> {
        let Some(transaction) = transaction else {
            return Vec::new();
        };
        let header = transaction.header();
        self.opened.owner.apply_pending(header.next.seq).unwrap();
        let file = Arc::make_mut(&mut self.file);
        file.resize(header.pages_after as usize * PAGE_SIZE, 0);
        let mut written = Vec::new();
        for (page, image) in transaction.pages() {
            file.as_chunks_mut().0[page.0 as usize - 1] = *image;
            written.push(page);
        }
        written
    }

    pub(super) fn rows(&self, sql: &str) -> Vec<Vec<Value>> {
        let mut rows = RowCollector::default();
        let read = self
            .opened
            .database
            .read(&statement(sql), &control(), &mut rows);
        read.unwrap_or_else(|error| panic!("{sql}: {error}"));
        rows.rows
    }

    /// Reads all tables. `hidden` lists the kinds of columns to take, as `table_xinfo` numbers them.
    pub(super) fn content(&self, hidden: &str) -> BTreeMap<String, Content> {
        let tables = "SELECT name, sql, l.type, wr FROM pragma_table_list l JOIN sqlite_schema USING (name) \
                      WHERE l.type IN ('table', 'virtual') AND name NOT GLOB 'sqlite_*'";
        let read = |table: Vec<Value>| {
            let (name, has_rowid) = (text(&table[0]), table[3] == 0.into());
            let declared = self.rows(&format!(
                "SELECT name, pk FROM pragma_table_xinfo('{name}') WHERE hidden IN ({hidden})"
            ));
            let columns: Vec<_> = declared.iter().map(|column| text(&column[0])).collect();
            let key =
                (1..5).filter_map(|place| declared.iter().position(|it| it[1] == place.into()));
            let rowid = if has_rowid { "_rowid_" } else { "NULL" };
            let content = Content {
                sql: text(&table[1]),
                is_virtual: table[2] == "virtual".into(),
                has_rowid,
                key: key.collect(),
                rows: self.rows(&format!(
                    "SELECT {}, {rowid} FROM {name} NOT INDEXED",
                    columns.join(", ")
                )),
                columns,
            };
            (name, content)
        };
        self.rows(tables).into_iter().map(read).collect()
    }
}

impl Pages for Database {
    fn page_count(&self) -> u32 {
        self.file.page_count()
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        self.reads.update(|count| count + 1);
        self.file.page(page, into)
    }
}

impl Queryable for Database {
    fn select(&self, sql: &str, take: &mut dyn FnMut(ValueRef<'_>)) -> bool {
        self.rows(sql)
            .iter()
            .flatten()
            .for_each(|value| take(value.borrowed()));
        true
    }
}

/// Asks SQLite once for each definition, to keep the tests fast.
pub(super) fn layout(name: &str, sql: &str) -> Result<Layout, String> {
    static KNOWN: Mutex<BTreeMap<String, Result<Layout, String>>> = Mutex::new(BTreeMap::new());
    let mut known = KNOWN.lock().unwrap();
    known
        .entry(format!("{name} {sql}"))
        .or_insert_with(|| table_layout(name, sql))
        .clone()
}

pub(super) fn differing(old: &[u8], new: &[u8]) -> Vec<PageNo> {
    let pages = (1..).zip(old.chunks(PAGE_SIZE).zip(new.chunks(PAGE_SIZE)));
    pages
        .filter_map(|(page, (old, new))| (old != new).then_some(PageNo(page)))
        .collect()
}

/// Returns the seeds to try: `TIDEMARK_ROUNDS` of them, from `TIDEMARK_SEED` on.
pub(super) fn seeds() -> impl Iterator<Item = u64> {
    let number = |name| std::env::var(name).map_or(1, |text| text.parse::<u64>().unwrap());
    (0..number("TIDEMARK_ROUNDS")).map(move |round| number("TIDEMARK_SEED").wrapping_add(round))
}

/// Keeps each change as a short line.
#[derive(Default)]
pub(super) struct Lines(pub(super) Vec<String>);

impl Sink for Lines {
    fn change(&mut self, change: Change<'_>) -> ControlFlow<()> {
        let row = |op: &str, row: Row<'_>| {
            let key = row.key().map(|(name, value)| match value {
                ValueRef::Integer(integer) => format!(" {name}={integer}"),
                ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
                    format!(" {name}={}", String::from_utf8_lossy(bytes))
                }
                ValueRef::Null | ValueRef::Real(_) => format!(" {name}={value:?}"),
            });
            format!("{op} {}{}", row.table.name, key.collect::<String>())
        };
        self.0.push(match change {
            Change::Drop(table) => format!("drop {}", table.name),
            Change::Rename { from, to } => format!("rename {} {}", from.name, to.name),
            Change::Truncate(table) => format!("truncate {}", table.name),
            Change::Schema { after, added, .. } => {
                format!("schema {}{}", after.name, "+".repeat(added))
            }
            Change::Touched(table) => format!("touched {}", table.name),
            Change::Read(after) => row("r", after),
            Change::Create(after) => row("c", after),
            Change::Update { after, .. } => row("u", after),
            Change::Delete(before) => row("d", before),
        });
        ControlFlow::Continue(())
    }
}

fn text(value: &Value) -> String {
    let Value::Text(text) = value else {
        panic!("{value:?} is no text")
    };
    text.clone()
}

fn statement(sql: &str) -> [Statement; 1] {
    [Statement {
        sql: sql.to_owned(),
        params: Vec::new(),
    }]
}

fn control() -> Control {
    Control::until(Instant::now() + Duration::from_secs(120))
}
