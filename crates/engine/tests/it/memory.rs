//! Page caches and large transactions keep to the node's budget, and work without it.

use tidemark_engine::{Options, PinnedRead, ReadError};
use tidemark_host::budget::{Budget, Holder, Sizes};
use tidemark_protocol::Statement;
use tidemark_protocol::dump::{DumpOptions, DumpOutput};
use tidemark_protocol::render::{AnswerLimit, Discard};

use crate::support::{Node, soon, stamp, statement, with};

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
fn a_busy_readers_cache_grows_within_its_share_and_gives_way_to_others() {
    const ROWS: usize = 4000;
    let options = Options {
        cache_kib: 128,
        ..within(Sizes {
            page_cache_bytes: 16 * MIB,
            ..Sizes::default()
        })
    };
    let pool = &options.budget.page_cache_bytes;
    let mut node = Node::with(&options);
    node.commit(&fill(ROWS));
    node.owner.disconnect();
    let read = |count: usize| {
        for number in 0..count {
            let row = 1 + number * 7919 % ROWS;
            let sql = format!("SELECT length(b) FROM t WHERE rowid = {row}");
            assert_eq!(node.read(&sql).1.integer(), 1000);
        }
    };
    assert_eq!(node.read("SELECT count(*) FROM t").1.integer(), 4000);
    assert!(pool.used() < MIB / 4, "one scan is no reason to grow");
    read(3000);
    assert!((MIB..MIB * 9 / 4).contains(&pool.used()), "{}", pool.used());

    let others = pool.reserve_anyway(Holder::NODE, 8 * MIB);
    read(500);
    drop(others);
    assert!(pool.used() < MIB / 4, "{}", pool.used());
}

#[test]
fn an_idle_transaction_counts_its_cache_and_its_schema() {
    let options = within(Sizes::default());
    let mut node = Node::with(&options);
    node.commit(&fill(2400));
    let columns = Vec::from_iter((0..100).map(|it| format!("c{it} CHECK (c{it} > 0)"))).join(",");
    node.commit(&String::from_iter(
        (0..50).map(|it| format!("CREATE TABLE t{it}({columns});")),
    ));
    let (caches, schemas) = (
        &options.budget.page_cache_bytes,
        &options.budget.schema_bytes,
    );
    let before = (caches.used(), schemas.used());
    let mut pinned = PinnedRead::begin(&node.database).unwrap();
    pinned
        .read(
            &[statement("SELECT sum(length(hex(b))) FROM t")],
            &soon(),
            &mut Discard,
        )
        .unwrap();
    assert!(caches.used() > before.0 + 2 * MIB && pinned.schema_bytes() > MIB / 2);
    assert_eq!(schemas.used(), before.1 + pinned.schema_bytes());
}

/// A view that takes some megabytes once it is parsed.
fn large_view(number: usize) -> String {
    format!(
        "CREATE VIEW v{number} AS SELECT 5 IN ({})",
        vec!["1"; 30_000].join(",")
    )
}

#[test]
fn a_schema_is_read_only_for_a_statement_and_only_if_there_is_room() {
    let options = within(Sizes {
        statement_bytes: 32 * MIB,
        ..Sizes::default()
    });
    let mut node = Node::with(&options);
    node.commit(&large_view(1));
    let (statements, schemas) = (
        &options.budget.statement_bytes,
        &options.budget.schema_bytes,
    );
    let of_owner = schemas.used();
    let others = statements.reserve_anyway(Holder::NODE, 35 * MIB);
    let _pages = node.database.snapshot().unwrap();
    let refusal = node.try_read(&[statement("SELECT 1")]);
    assert!(matches!(
        refusal,
        Err(ReadError::Answer(AnswerLimit::Memory))
    ));
    assert!(matches!(
        PinnedRead::begin(&node.database),
        Err(ReadError::Answer(AnswerLimit::Memory))
    ));
    assert_eq!(schemas.used(), of_owner);
    drop(others);
    assert_eq!(node.read("SELECT * FROM v1").1.integer(), 0);
    assert!(schemas.used() > of_owner + MIB);
}

#[test]
fn no_statement_makes_a_schema_larger_than_its_pool() {
    let options = within(Sizes {
        schema_bytes: MIB,
        ..Sizes::default()
    });
    let mut node = Node::with(&options);
    node.commit("CREATE TABLE t(a)");
    node.commit(&String::from_iter(
        (0..100).map(|it| format!("CREATE VIEW w{it} AS SELECT a FROM t;")),
    ));
    let rename = format!("ALTER TABLE t RENAME a TO {}", "n".repeat(15_000));
    for sql in [large_view(1), rename] {
        let refusal = node.refused(&sql);
        assert!(
            refusal.contains("schema would take more than 1 MiB"),
            "{refusal}"
        );
    }
    // When the schema grows in small steps, its size is measured only occasionally.
    let grow = |it| {
        node.try_execute(&[statement(&format!(
            "CREATE VIEW x{it} AS SELECT '{}'",
            "x".repeat(10_000)
        ))])
        .is_err()
    };
    assert!((0..5000).any(grow));
    node.commit("DROP VIEW x0; DROP VIEW w0");
}

#[test]
fn the_columns_of_views_that_were_read_are_forgotten_when_they_take_too_much() {
    let options = within(Sizes {
        schema_bytes: 2 * MIB,
        ..Sizes::default()
    });
    let mut node = Node::with(&options);
    let columns = Vec::from_iter((0..1000).map(|it| format!("c{it}"))).join(",");
    node.commit(&format!("CREATE TABLE t({columns})"));
    node.commit(&String::from_iter(
        (0..300).map(|it| format!("CREATE VIEW v{it} AS SELECT * FROM t;")),
    ));
    let reads: [fn(usize) -> Statement; 3] = [
        |it| statement(&format!("SELECT count(*) FROM v{it}")),
        |it| statement(&format!("PRAGMA table_info(v{it})")),
        |it| {
            with(
                "SELECT count(*) FROM pragma_table_info(?)",
                vec![format!("v{it}").into()],
            )
        },
    ];
    for read in reads {
        let mut refusals = 0;
        for request in (0..300).map(|it| [read(it)]) {
            if let Err(refusal) = node.try_read(&request) {
                assert!(matches!(refusal, ReadError::Answer(AnswerLimit::Memory)));
                refusals += 1;
                node.try_read(&request).unwrap();
            }
            assert!(options.budget.schema_bytes.used() < 5 * MIB);
        }
        assert!(refusals > 0);
    }
}

#[test]
fn an_export_hands_over_a_long_value_in_small_pieces() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t AS SELECT zeroblob(3000000), printf('%.*c', 3000000, 'x')");
    node.commit("INSERT INTO t SELECT * FROM t");
    let (sender, pieces) = std::sync::mpsc::channel();
    let output: DumpOutput = Box::new(move |piece| sender.send(piece).is_ok());
    node.database
        .export(&DumpOptions::default(), soon().deadline, output)
        .unwrap();
    let pieces = Vec::from_iter(pieces);
    assert!(pieces.concat().len() > 18_000_000 && pieces.iter().all(|it| it.len() < MIB / 8));
    let rows = pieces.iter().filter(|it| it.ends_with(b"x');\n"));
    assert_eq!(rows.count(), 2, "each row ends a piece");
}

#[test]
fn compiling_keeps_to_the_memory_of_statements() {
    let options = within(Sizes {
        statement_bytes: 16 * MIB,
        ..Sizes::default()
    });
    let mut node = Node::with(&options);
    node.commit(&large_view(1));
    let sql = format!(
        "EXPLAIN QUERY PLAN SELECT 1 FROM {}",
        vec!["v1"; 20].join(",")
    );
    let refusal = node
        .try_read(&[statement(&sql)])
        .map(drop)
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("of this node's memory"), "{refusal}");
    assert_eq!(options.budget.statement_bytes.used(), 0);
}

#[test]
fn regular_expressions_and_their_results_keep_to_the_memory_of_statements() {
    let options = within(Sizes {
        statement_bytes: 16 * MIB,
        pattern_bytes: MIB,
        ..Sizes::default()
    });
    let node = Node::with(&options);
    let patterns = |count: usize| {
        let all = Vec::from_iter((0..count).map(|it| format!(r"'a' REGEXP '\w{{{}}}'", 30 + it)));
        node.try_read(&[statement(&format!("SELECT {}", all.join(", ")))])
    };
    patterns(3).unwrap();
    // The cache evicts other patterns for one that needs all its memory.
    node.read(r"SELECT 'a' REGEXP '[0-9]{100}'");
    node.read(r"SELECT 'a' REGEXP '\w{200}'");
    assert!(matches!(
        patterns(10),
        Err(ReadError::Answer(AnswerLimit::Memory))
    ));
    assert!(options.budget.pattern_bytes.used() <= MIB);
    // Without memory accounting, this would fail later, because the value is too long.
    let long = "SELECT regexp_replace(printf('%.*c', 1000000, 'a'), '(a+)', replace(hex(zeroblob(100)), '00', '$1'))";
    let refusal = node
        .try_read(&[statement(long)])
        .map(drop)
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("of this node's memory"), "{refusal}");
}

#[test]
fn a_large_restore_reserves_no_memory_and_so_is_kept_in_a_file() {
    let (mut past, mut branch) = (Node::new(), Node::new());
    past.commit(&fill(6000));
    let hashes = past.owner.page_hashes();
    let read = |page, into: &mut _| past.owner.page(page, into).map_err(std::io::Error::other);
    let restored = branch.owner.restore(&hashes, read, &stamp(), &[]);
    let restored = restored.unwrap().expect("the pages differ");
    assert_eq!(restored.memory_bytes(), 0);
    let first = restored.header().next.seq;
    branch.owner.apply_pending(first).unwrap();
    assert_eq!(branch.read("SELECT count(*) FROM t").1.integer(), 6000);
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
