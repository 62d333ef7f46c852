//! Readers of a branch without pages see its branch view, and never the empty state again.

use std::io;
use std::sync::Arc;

use tidemark_engine::{StatePages, genesis_position};
use tidemark_protocol::{PAGE_SIZE, PageNo};

use crate::support::Node;

const TABLES: &str = "SELECT count(*) FROM sqlite_schema";

#[derive(Debug)]
struct InMemory(Vec<u8>);

impl StatePages for InMemory {
    fn page_count(&self) -> u32 {
        (self.0.len() / PAGE_SIZE) as u32
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        into.copy_from_slice(&self.0[(page.0 as usize - 1) * PAGE_SIZE..][..PAGE_SIZE]);
        Ok(())
    }
}

/// A reader must not keep cached pages of the previous state, and a replica must not be sent uncommitted pages.
#[test]
fn readers_see_the_branch_view_until_the_files_have_a_transaction() {
    let mut parent = Node::new();
    let made = parent.commit("CREATE TABLE t AS SELECT 7 AS v, zeroblob(9000) AS filler");
    let first = made.header().next;
    let pages = Arc::new(InMemory(parent.bytes()));
    let mut node = Node::new();
    assert_eq!(node.read(TABLES).1.integer(), 0);

    node.database.show(first, pages);
    let (position, rows) = node.read("SELECT v FROM t");
    assert_eq!((position, rows.integer()), (first, 7));
    assert_eq!(node.read("SELECT 1").0, first);
    let files = node.database.snapshot().unwrap();
    assert_eq!(
        (files.position(), files.page_count()),
        (genesis_position(), 1)
    );

    let own = node.commit("CREATE TABLE t AS SELECT 8 AS v");
    let (position, rows) = node.read("SELECT v FROM t");
    assert_eq!((position, rows.integer()), (own.header().next, 8));
}
