//! A comparison asks the budget for what grows. It works in parts where it can, and otherwise fails with the budget's refusal.

use std::any::Any;
use std::cell::Cell;
use std::io;

use tidemark_protocol::difference::ObjectDifference;
use tidemark_protocol::{Failure, PAGE_SIZE, PageNo, ValueRef};

use super::database::{Database, differing, layout};
use crate::{Detail, Error, Pages, Queryable, compare};

/// A state whose budget refuses everything, and counts its refusals.
struct WithoutMemory<'a>(&'a Database, &'a Cell<usize>);

impl Pages for WithoutMemory<'_> {
    fn page_count(&self) -> u32 {
        self.0.page_count()
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        self.0.page(page, into)
    }

    fn reserve(&self, _: usize) -> Result<Box<dyn Any>, Failure> {
        self.1.update(|count| count + 1);
        Err(Failure::overloaded("no memory"))
    }
}

impl Queryable for WithoutMemory<'_> {
    fn select(&self, sql: &str, take: &mut dyn FnMut(ValueRef<'_>)) -> bool {
        self.0.select(sql, take)
    }
}

/// Compares the states before and after `since`, and also returns the number of refusals.
fn compared(both: &str, since: &str) -> (Result<Vec<ObjectDifference>, Error>, usize) {
    let (mut now, then, refusals) = (Database::new(both), Database::new(both), Cell::new(0));
    now.write(since).unwrap();
    let pages = differing(&now.file, &then.file);
    let [now, then] = [&now, &then].map(|it| WithoutMemory(it, &refusals));
    let detail = Detail {
        table: None,
        rows: 1000,
    };
    (
        compare(&now, &then, &pages, &layout, detail),
        refusals.get(),
    )
}

#[test]
fn many_keys_are_paired_in_parts() {
    let table = "CREATE TABLE t(k TEXT PRIMARY KEY, v); \
                 WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 1000) \
                 INSERT INTO t SELECT printf('%0500d', i), 0 FROM c";
    let (found, refusals) = compared(table, "REPLACE INTO t SELECT k, rowid % 100 = 0 FROM t");
    let counts = found.unwrap()[0].counts;
    assert_eq!((counts.updated, counts.total()), (10, 10));
    assert!(refusals > 0);
}

#[test]
fn long_names_many_tables_many_columns_and_listed_rows_need_memory() {
    let long = "n".repeat(20_000);
    let columns = Vec::from_iter((0..1000).map(|it| format!("c{it}"))).join(",");
    let many = |count, sql: &dyn Fn(usize) -> String| String::from_iter((0..count).map(sql));
    for since in [
        many(5, &|it| format!("CREATE VIEW {long}{it} AS SELECT 1;")),
        many(500, &|it| format!("CREATE TABLE t{it}(a);")),
        many(3, &|it| format!("CREATE TABLE t{it}({columns});")),
        format!("CREATE TABLE t({long});") + &"INSERT INTO t VALUES (1);".repeat(20),
    ] {
        let (found, _) = compared("SELECT 1", &since);
        assert!(matches!(found, Err(Error::Refused(_))), "{since:.30}");
    }
    let ordinary = many(50, &|it| format!("CREATE TABLE t{it}(a, b, c);"));
    assert_eq!(compared("SELECT 1", &ordinary).0.unwrap().len(), 50);
}
