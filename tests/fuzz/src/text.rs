//! Texts in headers, paths and addresses: bookmarks, read options, identifiers, names.

use std::fmt::{Debug, Display};
use std::str::FromStr;
use std::time::Duration;

use tidemark_gateway::fuzzing;
use tidemark_protocol::changes::{Cursor, Since, Tables};
use tidemark_protocol::contract::{Delivered, OnMiss, ReadContract, ReadHeader};
use tidemark_protocol::d1::check_name;
use tidemark_protocol::dump::check_file;
use tidemark_protocol::{
    Bookmark, BookmarkKey, DatabaseId, FailureKind, Incarnation, LocalId, Region, RequestId,
};

use crate::memory::bounded;

/// Parses each line as a header value, and the whole input as every other kind of text.
pub fn check(bytes: &[u8]) {
    bounded(bytes.len(), 64, || {
        fuzzing::request_options(bytes.split(|byte| *byte == b'\n'));
        if let Ok(text) = str::from_utf8(bytes) {
            texts(text);
        }
    });
}

fn texts(text: &str) {
    if let Ok(bookmark) = text.parse::<Bookmark>() {
        // The name of a job has a number after its bookmark.
        assert!(text.starts_with(&bookmark.to_string()));
        let _ = bookmark.verify(&BookmarkKey::new([7; 16]), DatabaseId::CATALOGUE);
        assert_eq!(text.parse(), Ok(ReadContract::Bookmark(bookmark)));
    }
    if let Ok(on_miss) = text.parse::<OnMiss>() {
        assert_eq!(on_miss.to_string(), text);
        assert!(on_miss.patience(Duration::MAX / 2) < Duration::MAX);
    }
    round_trip::<Delivered>(text);
    round_trip::<Cursor>(text);
    round_trip::<Tables>(text);
    let _ = text.parse::<Since>();
    let _ = check_file(text);
    round_trip::<Region>(text);
    round_trip::<DatabaseId>(text);
    round_trip::<RequestId>(text);
    round_trip::<Incarnation>(text);
    if let Ok(wish) = text.parse::<ReadHeader>() {
        let written = wish.freshness.to_string();
        if !written.is_empty() {
            let round_trip: ReadHeader = written.parse().expect("what was written can be read");
            assert_eq!(round_trip.freshness.to_string(), written);
        }
    }
    if let Some(kind) = FailureKind::from_name(text) {
        assert_eq!(kind.name(), text);
    }
    if check_name(text).is_ok() {
        assert!(
            !text.parse().is_ok_and(LocalId::is_internal),
            "a name is not the id of an internal database"
        );
    }
}

/// Checks that a parsed value survives a round trip through `Display` and `FromStr`.
fn round_trip<T: FromStr + Display + PartialEq + Debug>(text: &str) {
    if let Ok(value) = text.parse::<T>() {
        let round_trip = value.to_string().parse::<T>().ok();
        assert_eq!(round_trip, Some(value));
    }
}
