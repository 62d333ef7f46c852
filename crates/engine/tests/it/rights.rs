//! No SQL lets a client exceed its rights.

use tidemark_engine::ExecuteError;
use tidemark_protocol::{Right, Rights, Rules};

use crate::dump::random::Recipe;
use crate::support::{Node, Rows, soon, stamp, statement};

/// Runs `text` with `rights`. If it is refused, checks that nothing was written and returns the missing right.
fn lacks(node: &mut Node, rights: Rights, text: &str) -> Option<Right> {
    let before = node.owner.tip();
    let ran = node.owner.execute_under(
        Rules::Request,
        rights,
        &[statement(text)],
        &stamp(),
        &soon(),
        &mut Rows::default(),
    );
    match ran {
        Err(ExecuteError::Forbidden { right }) => {
            assert_eq!(node.owner.tip(), before, "{text}");
            Some(right)
        }
        Ok(_) => None,
        Err(error) => panic!("{text}: {error}"),
    }
}

#[test]
fn rights_decide_on_kept_statements_too_and_on_those_that_write_by_the_way() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t (a); CREATE INDEX i ON t (a); INSERT INTO t VALUES (1)");
    let (write, schema) = (Right::Write.into(), Right::Schema.into());
    for text in [
        "PRAGMA optimize",
        "SELECT * FROM t",
        "INSERT INTO t VALUES (2)",
    ] {
        for rights in [Rights::NONE, Right::Read.into(), Right::Administer.into()] {
            assert_eq!(lacks(&mut node, rights, text), Some(Right::Write), "{text}");
        }
        assert_eq!(lacks(&mut node, write, text), None, "{text}");
    }
    for text in [
        "DROP INDEX i",
        "ALTER TABLE t ADD COLUMN b",
        "CREATE VIEW v AS SELECT * FROM t",
        "INSERT INTO t VALUES (3); DROP TABLE t",
    ] {
        // The first run compiles the statement. The second may take it from the cache.
        for _ in 0..2 {
            let lacking = lacks(&mut node, write, text);
            assert_eq!(lacking, Some(Right::Schema), "{text}");
        }
    }
    // DDL needs the schema right even if it is a no-op, which is only known later.
    let text = "CREATE TABLE IF NOT EXISTS t (a)";
    assert_eq!(lacks(&mut node, write, text), Some(Right::Schema));
    assert_eq!(lacks(&mut node, schema, "DROP TABLE t"), None);
}

/// Runs random SQL on random databases with only the read right, as a request and as a script. Nothing may change.
#[test]
fn nothing_changes_by_the_right_to_read() {
    for seed in 0..20 {
        let (begun, texts) = Recipe::new(seed, true).begun();
        let mut node = Node::new();
        node.commit(&begun);
        let before = node.owner.tip();
        for (text, rules) in texts
            .iter()
            .flat_map(|text| [(text, Rules::Request), (text, Rules::Script)])
        {
            let ran = node.owner.execute_under(
                rules,
                Right::Read.into(),
                &[statement(text)],
                &stamp(),
                &soon(),
                &mut Rows::default(),
            );
            assert!(!matches!(ran, Ok(Some(_))), "seed {seed}: {text}");
            assert_eq!(node.owner.tip(), before, "seed {seed}: {text}");
        }
    }
}
