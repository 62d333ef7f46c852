//! The decoder of rows on pages that are changed anywhere.
//!
//! The input is a list of edits of four bytes: a page, an offset in it, and the new byte. The decoder goes from a sound state to the
//! edited one and back, with a third state in between.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};

use tidemark_engine::table_layout;
use tidemark_protocol::layout::Layout;
use tidemark_protocol::{PAGE_SIZE, PageNo, ValueRef};
use tidemark_rows::{Change, Decoder, Detail, Error, Options, Pages, Queryable, compare};

use crate::{engine, memory};

const TABLES: [(&str, &str); 5] = [
    (
        "a",
        "CREATE TABLE a(k INTEGER PRIMARY KEY, v, r REAL DEFAULT 1)",
    ),
    ("b", "CREATE TABLE b(v, k PRIMARY KEY) WITHOUT ROWID"),
    ("c", "CREATE TABLE c(v, k TEXT PRIMARY KEY)"),
    ("f", "CREATE VIRTUAL TABLE f USING fts5(v)"),
    ("r", "CREATE VIRTUAL TABLE r USING rtree(k, low, high)"),
];

/// The writes that produce the two valid states, with interior, overflow and free pages.
const WRITES: [&str; 2] = [
    "WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 12) INSERT INTO a SELECT i, zeroblob(i * i * 70), i / 2.0 FROM s;
     INSERT INTO b SELECT v, k FROM a; INSERT INTO c SELECT v, nullif(k, 2) FROM a; INSERT INTO f VALUES ('tide')",
    "DELETE FROM a WHERE k = 11; UPDATE b SET v = 'x' WHERE k % 5 = 0; REPLACE INTO c VALUES (-1, 3); INSERT INTO r VALUES (1, 2, 3)",
];

/// Pages count from 0 here, so the roots of `a`, `b` and `c` are 1, 2 and 3.
pub(crate) const SEEDS: [(&str, &[u8]); 6] = [
    ("tree-contains-itself", &[1, 0, 11, 2]),
    ("tree-contains-another", &[1, 0, 11, 3]),
    ("interior-page-as-leaf", &[2, 0, 0, 10]),
    ("fewer-cells", &[2, 0, 4, 0, 3, 0, 4, 1]),
    ("fewer-tables", &[0, 0, 104, 2]),
    ("free-list-in-a-tree", &[0, 0, 35, 2]),
];

static STATES: LazyLock<[File; 2]> = LazyLock::new(|| {
    let directory = engine::directory();
    let mut opened = engine::open(directory.path()).expect("open a database");
    let mut file = Vec::new();
    let mut write = |texts: &[&str]| {
        let transaction = engine::set_up(&mut opened.owner, texts);
        file.resize(transaction.header().pages_after as usize, [0; PAGE_SIZE]);
        for (page, image) in transaction.pages() {
            file[page.0 as usize - 1] = *image;
        }
        File(file.concat())
    };
    write(&TABLES.map(|(_, sql)| sql));
    WRITES.map(|sql| write(&[sql]))
});

/// Table layouts are looked up by name, so that a corrupted name gives a table the layout of another.
static LAYOUTS: LazyLock<BTreeMap<&str, Result<Layout, String>>> = LazyLock::new(|| {
    TABLES
        .map(|(name, sql)| (name, table_layout(name, sql)))
        .into()
});

/// Applies the input as edits to the pages, and decodes them. Panics if it finds a bug.
pub fn check(bytes: &[u8]) {
    let [first, second] = &*STATES;
    let mut edited = File(second.0.clone());
    for &[page, high, low, byte] in bytes.as_chunks().0 {
        let offset = usize::from(u16::from_be_bytes([high, low])) % PAGE_SIZE;
        edited.0[(usize::from(page) * PAGE_SIZE + offset) % second.0.len()] = byte;
    }
    let options = Options {
        rows_only: bytes.len() % 2 == 1,
        key_bytes_max: 200,
        guesses_renames: bytes.len() % 4 >= 2,
        ..Options::default()
    };
    let mut decoder =
        Decoder::open(first, Arc::new(layout), options.clone()).expect("a sound state");
    let sink = &mut |change: Change<'_>| {
        if let Change::Read(row) | Change::Create(row) | Change::Delete(row) = change {
            assert_eq!(row.values.len(), row.table.layout.columns.len());
            assert!(row.key().count() > 0, "a row has no key");
        }
        ControlFlow::Continue(())
    };
    let results = memory::bounded(edited.0.len(), 4, || {
        let mut steps = [(first, &edited), (&edited, second), (second, first)].into_iter();
        [
            steps.try_for_each(|(old, new)| decoder.advance(old, new, differing(old, new), sink)),
            Decoder::snapshot(&edited, Arc::new(layout), options, sink).map(drop),
            compare(
                &edited,
                first,
                &differing(&edited, first),
                &layout,
                Detail {
                    table: None,
                    rows: 3,
                },
            )
            .map(drop),
        ]
    });
    for error in results.into_iter().filter_map(Result::err) {
        assert!(edited.0 != second.0, "a sound state is refused: {error}");
        assert!(matches!(error, Error::Corrupt { .. }), "{error}");
    }
}

fn layout(name: &str, _sql: &str) -> Result<Layout, String> {
    LAYOUTS.get(name).unwrap_or(&LAYOUTS["a"]).clone()
}

fn differing(old: &File, new: &File) -> Vec<PageNo> {
    let pages = (1..).zip(old.0.chunks(PAGE_SIZE).zip(new.0.chunks(PAGE_SIZE)));
    pages
        .filter_map(|(page, (old, new))| (old != new).then_some(PageNo(page)))
        .collect()
}

/// A state whose queries give no rows.
struct File(Vec<u8>);

impl Pages for File {
    fn page_count(&self) -> u32 {
        self.0.page_count()
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> std::io::Result<()> {
        self.0.page(page, into)
    }
}

impl Queryable for File {
    fn select(&self, _: &str, _: &mut dyn FnMut(ValueRef<'_>)) -> bool {
        true
    }
}
