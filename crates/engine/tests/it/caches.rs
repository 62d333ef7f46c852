//! Cache metrics. Other tests in this process also increase the counters, so only lower bounds are checked.

use tidemark_engine::{CacheStats, cache_stats};

use crate::support::{Node, Rows, soon, statement};

/// Enough reads to make a connection publish its local counters.
const READS: u64 = 200;

#[test]
fn statements_that_are_read_again_and_pages_that_stay_are_hits() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
    let read = |sql: &str| {
        let read = node
            .database
            .read(&[statement(sql)], &soon(), &mut Rows::default());
        read.unwrap();
    };
    let before = cache_stats();
    for _ in 0..READS {
        read("SELECT a FROM t");
    }
    for number in 0..READS {
        read(&format!("SELECT {number} FROM t"));
    }
    drop(node);
    let CacheStats {
        statement_hits,
        statement_misses,
        page_hits,
        page_misses,
    } = cache_stats();
    assert!(statement_hits - before.statement_hits >= READS - 1);
    assert!(statement_misses - before.statement_misses > READS);
    // Each read hits the root page of the schema or of the table.
    assert!(page_hits - before.page_hits >= READS);
    assert!(page_misses > before.page_misses);
}
