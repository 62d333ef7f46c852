//! Nothing cascades after a `PRAGMA foreign_keys=OFF` on another connection, or late in a request.

use std::sync::Arc;

use tidemark_engine::{Admission, Growth, UsedPages};
use tidemark_protocol::connection_state::TokenTag;
use tidemark_protocol::{ConnectionState, Failure};

use crate::support::{Node, Rows, soon, stamp, statement};

const SENDER: TokenTag = TokenTag(1);
const OTHER: TokenTag = TokenTag(2);
const ACTIONS: [&str; 3] = ["CASCADE", "SET NULL", "SET DEFAULT"];
const CASCADING: [&str; 6] = [
    "DELETE FROM room",
    "REPLACE INTO room VALUES (1, NULL)",
    "UPDATE room SET id = 9 WHERE id = 1",
    "UPDATE OR REPLACE room SET id = 1 WHERE id = 3",
    "INSERT INTO room VALUES (1, NULL) ON CONFLICT DO UPDATE SET id = 9",
    "INSERT INTO closed VALUES (1)",
];

#[derive(Debug)]
struct Sent;

impl Admission for Sent {
    fn has_drop_protection(&self) -> bool {
        true
    }

    fn has_foreign_keys_off(&self, token: TokenTag) -> bool {
        token == SENDER
    }

    fn is_above_limit(&self, _: u32) -> bool {
        false
    }

    fn admit(&self, _: Growth, _: Option<UsedPages>) -> Result<(), Failure> {
        Ok(())
    }
}

fn rooms(action: &str) -> Node {
    let mut node = Node::new();
    node.commit(&format!(
        "CREATE TABLE room (id INTEGER PRIMARY KEY, topic);
         CREATE TABLE post (room REFERENCES room ON DELETE {action} ON UPDATE {action});
         CREATE TABLE closed (room);
         CREATE TRIGGER close AFTER INSERT ON closed BEGIN DELETE FROM room WHERE id = new.room; END;
         INSERT INTO room VALUES (1, NULL), (2, NULL), (3, NULL); INSERT INTO post VALUES (1), (2);"
    ));
    node.owner.set_admission(Arc::new(Sent));
    node
}

/// Runs a request on a new connection. Returns its error, or else the posts that have their rooms.
fn posts_after(node: &mut Node, token: TokenTag, sql: &str) -> Result<i64, String> {
    let mut rows = Rows {
        connection: Some(ConnectionState {
            token: Some(token),
            ..ConnectionState::default()
        }),
        ..Rows::default()
    };
    let made = (node.owner).execute(&[statement(sql)], &stamp(), &soon(), &mut rows);
    if let Some(made) = made.map_err(|error| error.to_string())? {
        node.owner.apply_pending(made.header().next.seq).unwrap();
    }
    assert_eq!(rows.connection.unwrap().settings, [].into(), "{sql}");
    let (_, posts) = node.read("SELECT count(*) FROM post WHERE room < 3");
    Ok(posts.integer())
}

#[test]
fn a_drop_runs_without_foreign_keys_only_for_the_sender() {
    for action in ACTIONS {
        let (mut node, drop) = (rooms(action), "DROP TABLE IF EXISTS main.[ROOM]");
        let refused = posts_after(&mut node, OTHER, drop).unwrap_err();
        assert!(refused.contains("drop protection"), "{action}: {refused}");
        assert_eq!(posts_after(&mut node, SENDER, drop), Ok(2), "{action}");
    }
}

#[test]
fn other_statements_are_refused_if_they_cascade() {
    for action in ACTIONS {
        for sql in CASCADING {
            let mut node = rooms(action);
            let late = format!("SELECT 1; PRAGMA foreign_keys=OFF; {sql}");
            for (token, sql, advice) in [
                (SENDER, sql, "first send PRAGMA foreign_keys=ON"),
                (OTHER, &late, "begin the request with it"),
            ] {
                let refused = posts_after(&mut node, token, sql).unwrap_err();
                assert!(refused.contains(r#"rows of "post""#), "{sql}: {refused}");
                assert!(refused.contains(advice), "{sql}: {refused}");
            }
            assert_eq!(posts_after(&mut node, OTHER, "DELETE FROM closed"), Ok(2));
            let ended = format!("SELECT 1; PRAGMA foreign_keys=OFF; PRAGMA foreign_keys=ON; {sql}");
            assert!(posts_after(&mut node, OTHER, &ended).unwrap() < 2, "{sql}");
        }
    }
}

#[test]
fn statements_that_do_not_cascade_run() {
    for (sql, posts) in [
        ("DELETE FROM room WHERE id = 3", 2),
        ("REPLACE INTO room (id) VALUES (3)", 2),
        ("UPDATE room SET id = id", 2),
        ("DELETE FROM post; DELETE FROM room", 0),
    ] {
        let mut node = rooms("CASCADE");
        node.commit("ALTER TABLE room ADD above REFERENCES room ON DELETE CASCADE");
        let left = posts_after(&mut node, SENDER, sql);
        assert_eq!(left, Ok(posts), "{sql}");
    }
}
