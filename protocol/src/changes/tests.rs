#![allow(clippy::unwrap_used)]

use proptest::prelude::*;
use serde_json::json;

use super::*;

const BOOKMARK: &str = "00000001-00000000-0000002a-0123456789abcdef0123456789abcdef";

fn request(json: serde_json::Value) -> ChangesRequest {
    serde_json::from_value(json).unwrap()
}

proptest! {
    #[test]
    fn cursor_survives_its_text(is_snapshot: bool, count: u64, request_check: u32, state_check: u32) {
        let inside = Some(Inside { is_snapshot, count, request_check, state_check });
        let cursor = Cursor { bookmark: BOOKMARK.parse().unwrap(), inside };
        prop_assert_eq!(cursor.to_string().parse(), Ok(Since::Cursor(cursor)));
    }

    #[test]
    fn cursor_has_one_text(tail in r"\.[stxé]?[+0-2]{0,2}\.[+0aAé][0a]{14,16}") {
        let text = format!("{BOOKMARK}{tail}");
        if let Ok(cursor) = text.parse::<Cursor>() {
            prop_assert_eq!(cursor.to_string(), text);
        }
    }

    /// At stake: a relayed request selects the same tables.
    #[test]
    fn any_names_survive_their_text(names in prop::collection::vec(r#"[aB ,\["é]{0,3}"#, 1..4)) {
        let tables = Tables::new(&names).unwrap();
        prop_assert!(names.iter().all(|name| tables.contains(name)));
        prop_assert_eq!(tables.to_string().parse(), Ok(tables));
    }
}

#[test]
fn cursor_inside_a_transaction_needs_the_same_parameters() {
    let check = request(json!({"tables": "a, B"})).check();
    let since = format!("{BOOKMARK}.t3.{check:08x}00000000");
    let same = request(json!({"since": since, "tables": ["b", "a"]}));
    assert_eq!(same.validate(), Ok(()));
    for other in [
        json!({"since": since}),
        json!({"since": since, "tables": "ab"}),
        json!({"since": since, "tables": "a,b", "format": "debezium"}),
        json!({"since": since, "tables": "a,b", "net": true, "until": BOOKMARK}),
        json!({"net": true}),
    ] {
        assert!(request(other.clone()).validate().is_err(), "{other}");
    }
}

#[test]
fn messages_and_changes_of_later_versions_are_read() {
    let message = serde_json::from_str::<Message>(r#"{"type":"later","x":1}"#);
    assert_eq!(message.unwrap(), Message::Unknown);
    let change = serde_json::from_str::<Change>(r#"{"op":"later","table":"t"}"#);
    assert_eq!(change.unwrap(), Change::Unknown);
}
