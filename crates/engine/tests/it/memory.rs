//! Page caches and large transactions keep to the node's budget, and work without it.

use tidemark_engine::Options;
use tidemark_host::budget::{Budget, Sizes};

use crate::support::Node;

const MIB: usize = 1 << 20;

fn fill(kilobytes: usize) -> String {
    format!(
        "CREATE TABLE t AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {kilobytes}) \
         SELECT zeroblob(1000) AS b FROM n"
    )
}

fn within(sizes: Sizes) -> Options {
    Options {
        budget: Budget::new(sizes),
        ..Options::default()
    }
}

#[test]
fn a_cache_that_finds_no_room_is_emptied() {
    let options = within(Sizes {
        page_cache_bytes: 3 * MIB,
        ..Sizes::default()
    });
    let used = || options.budget.page_cache_bytes.used() / MIB;
    let (mut first, mut second) = (Node::with(&options), Node::with(&options));
    first.commit(&fill(2400));
    assert_eq!(used(), 2);
    second.commit(&fill(2400));
    let count = |node: &Node| node.read("SELECT count(*) FROM t").1.integer();
    assert_eq!((count(&second), used()), (2400, 2));
    drop(first);
    assert_eq!(used(), 0);
    assert_eq!((count(&second), used()), (2400, 2));
}

#[test]
fn a_transaction_that_finds_no_room_moves_to_a_file() {
    let options = within(Sizes {
        transaction_bytes: 8 * MIB,
        ..Sizes::default()
    });
    let used = || options.budget.transaction_bytes.used();
    let (mut first, mut second) = (Node::with(&options), Node::with(&options));
    let pending = first.execute(&fill(11_000)).0.unwrap();
    let reserved = used();
    assert!(
        pending.memory_bytes() > 0 && reserved >= 6 * MIB,
        "{reserved}"
    );
    assert_eq!(second.commit(&fill(11_000)).memory_bytes(), 0);
    assert_eq!(second.read("SELECT count(*) FROM t").1.integer(), 11_000);
    assert_eq!(used(), reserved);
    first.owner.discard().unwrap();
    assert_eq!(used(), 0);
    first.refused(&format!("{}; SELECT json('[')", fill(11_000)));
    assert_eq!(used(), 0);
    assert!(first.commit(&fill(11_000)).memory_bytes() > 0);
    assert_eq!(used(), 0);
}
