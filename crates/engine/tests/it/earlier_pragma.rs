//! A `PRAGMA foreign_keys=OFF` from another connection counts for the drop of a table that was copied, and for nothing else.

use std::sync::Arc;

use tidemark_engine::{Admission, EarlierPragma, Growth, UsedPages};
use tidemark_protocol::connection_state::TokenTag;
use tidemark_protocol::{ConnectionState, Failure};

use crate::support::{Node, Rows, soon, stamp, statement};

const ROOMS: &str = "CREATE TABLE room (id INTEGER PRIMARY KEY); INSERT INTO room VALUES (1), (2);
    CREATE TABLE post (room REFERENCES room ON DELETE CASCADE); INSERT INTO post VALUES (1), (2);
    CREATE TABLE new (id INTEGER PRIMARY KEY, topic);";
const COPY: &str = "INSERT INTO new (id) SELECT id FROM \"Room\"";
const COPY_BY_TRIGGER: &str =
    "CREATE TRIGGER copy AFTER UPDATE ON room BEGIN INSERT INTO new (id) VALUES (new.id); END";
const COPY_ALL_BY_TRIGGER: &str = "CREATE TABLE kept (id INTEGER PRIMARY KEY);
    CREATE TRIGGER copy AFTER INSERT ON new BEGIN INSERT INTO kept SELECT * FROM room; END";
const DROP: &str = "DROP TABLE room";
const RENAME: &str = "ALTER TABLE new RENAME TO room";
const IN_DOUBT: &str =
    r#"dropping "room" deletes rows of "post" (2 before, 0 after). Your token has sent PRAGMA"#;

#[derive(Debug)]
struct Sent(EarlierPragma);

impl Admission for Sent {
    fn has_drop_protection(&self) -> bool {
        false
    }

    fn earlier_pragma(&self, _: TokenTag) -> Option<EarlierPragma> {
        Some(self.0.clone())
    }

    fn is_above_limit(&self, _: u32) -> bool {
        false
    }

    fn admit(&self, _: Growth, _: Option<UsedPages>) -> Result<(), Failure> {
        Ok(())
    }
}

/// Runs each request on a new connection. Returns the first error, or else the rows that are left in `post`.
fn posts_after(knows_all_copies: bool, is_recent: bool, requests: &[&str]) -> Result<i64, String> {
    let (mut node, pragma) = (Node::new(), EarlierPragma::new(knows_all_copies));
    node.commit(ROOMS);
    if is_recent {
        pragma.renew();
    }
    node.owner.set_admission(Arc::new(Sent(pragma)));
    for sql in requests {
        let mut rows = Rows {
            connection: Some(ConnectionState {
                token: Some(TokenTag(1)),
                ..ConnectionState::default()
            }),
            ..Rows::default()
        };
        let made = node
            .owner
            .execute(&[statement(sql)], &stamp(), &soon(), &mut rows);
        if let Some(made) = made.map_err(|error| error.to_string())? {
            node.owner.apply_pending(made.header().next.seq).unwrap();
        }
        assert_eq!(rows.connection.unwrap().settings, [].into(), "{sql}");
    }
    Ok(node.read("SELECT count(*) FROM post").1.integer())
}

#[test]
fn the_drop_of_a_copied_table_keeps_the_rows_that_refer_to_it() {
    for requests in [
        &[COPY, DROP, RENAME][..],
        &[&format!("{COPY}; {DROP}; {RENAME}")],
        &[
            "CREATE TABLE kept AS SELECT room.* FROM (SELECT 1), main.room",
            "DROP TABLE IF EXISTS main.[ROOM]",
        ],
        &[COPY, "ALTER TABLE room RENAME TO old", "DROP TABLE old"],
        &[
            "CREATE VIEW v AS SELECT * FROM Room",
            "INSERT INTO new (id) SELECT id FROM v",
            DROP,
        ],
        &[
            "CREATE VIEW v AS SELECT * FROM Room",
            "CREATE TABLE kept AS SELECT * FROM v",
            DROP,
        ],
    ] {
        for knows_all_copies in [true, false] {
            assert_eq!(
                posts_after(knows_all_copies, true, requests),
                Ok(2),
                "{requests:?}"
            );
        }
    }
}

#[test]
fn all_other_statements_have_foreign_keys() {
    for requests in [
        &[DROP][..],
        &["CREATE TABLE sums AS SELECT sum(room) FROM post", DROP],
        &[COPY, "DELETE FROM room"],
        &["CREATE TABLE log (line); INSERT INTO log VALUES (1)", DROP],
        &["CREATE TABLE hall (id)", DROP],
        &[&format!("{COPY}; {DROP}; {RENAME}; DELETE FROM room")],
    ] {
        assert_eq!(posts_after(true, true, requests), Ok(0), "{requests:?}");
    }
}

#[test]
fn a_drop_in_doubt_is_refused_if_it_costs_rows() {
    for (knows_all_copies, is_recent, requests) in [
        (true, false, &[COPY, DROP][..]),
        (false, true, &[DROP]),
        (
            true,
            true,
            &[
                "CREATE TABLE hall (id, name)",
                "INSERT INTO hall VALUES (1, 'a')",
                DROP,
            ],
        ),
        (
            true,
            true,
            &[
                "CREATE TABLE __new_Room (k); REPLACE INTO __new_room VALUES (1)",
                DROP,
            ],
        ),
        (
            true,
            true,
            &[
                "CREATE TABLE a (k); INSERT INTO a VALUES (1), (2)",
                "ALTER TABLE a RENAME TO b",
                DROP,
            ],
        ),
        (true, true, &["INSERT INTO new VALUES (1, 'a')", DROP]),
        (
            true,
            true,
            &[
                "INSERT INTO new (id) VALUES (1), (2); CREATE TABLE a (b)",
                DROP,
            ],
        ),
        (false, false, &[COPY, DROP]),
        (true, true, &[COPY, DROP, RENAME, DROP]),
        (
            true,
            true,
            &["UPDATE new SET topic = (SELECT 1 FROM room)", DROP],
        ),
        (
            true,
            true,
            &["UPDATE new SET topic = r.id FROM room r", DROP],
        ),
        (
            true,
            true,
            &[COPY_BY_TRIGGER, "UPDATE room SET id = id", DROP],
        ),
        (
            true,
            true,
            &[COPY_ALL_BY_TRIGGER, "INSERT INTO new VALUES (1, 1)", DROP],
        ),
    ] {
        let refused = posts_after(knows_all_copies, is_recent, requests).unwrap_err();
        assert!(refused.contains(IN_DOUBT), "{requests:?}: {refused}");
    }
    assert_eq!(posts_after(false, false, &["DROP TABLE new"]), Ok(2));
}
