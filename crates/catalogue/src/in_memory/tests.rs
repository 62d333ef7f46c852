//! A catalogue that is updated incrementally must equal one that is read in full.

#![allow(clippy::unwrap_used)]

use tidemark_protocol::Statement;
use tidemark_protocol::Value;

use super::*;
use crate::settings::{BOOKMARK_KEY, CHANGES, PRIMARY_REGION};

const KEY: [u8; 16] = [7; 16];

fn id(n: u8) -> LocalId {
    LocalId::from_bytes([n; 16])
}

/// The size limit, the attributes and the row of `databases`, for database `n`.
fn row(n: u8, name: &str) -> Vec<Value> {
    let texts = [&id(n).to_string(), name, "2026-01-01T00:00:00.000Z"];
    let texts = texts.map(|text| Value::Text(text.to_owned()));
    let rest = [Value::Null, Value::Null, Value::Integer(1)];
    let settings = [Value::Null, Value::Null];
    settings.into_iter().chain(texts).chain(rest).collect()
}

/// A row of the list of changes: database `n` now has `name`, or is deleted if that is `None`.
fn changed(n: u8, name: Option<&str>) -> Vec<Value> {
    let rest = name.map_or_else(|| vec![Value::Null; 8], |name| row(n, name));
    let id = Value::Text(id(n).to_string());
    std::iter::once(id).chain(rest).collect()
}

fn read(reader: CatalogueReader, changes: u64, mut databases: Vec<Vec<Value>>) -> CatalogueReading {
    let text = |text: &str| Value::Text(text.to_owned());
    let settings = vec![
        vec![text(BOOKMARK_KEY), Value::Blob(KEY.to_vec())],
        vec![text(PRIMARY_REGION), text("WEUR")],
        vec![text(CHANGES), Value::Integer(changes.try_into().unwrap())],
        vec![text("revoked/for-a-while"), Value::Integer(5)],
        vec![text("revoked/for-ever"), Value::Integer(0)],
        vec![text("of a later version"), Value::Null],
    ];
    let query = |statement: Statement| {
        Ok::<_, CatalogueError>(match &statement.sql {
            sql if sql.contains("UNION ALL") => settings.clone(),
            sql if sql.contains(" databases") => std::mem::take(&mut databases),
            _ => Vec::new(),
        })
    };
    reader.read(query).unwrap()
}

fn whole(changes: u64, databases: Vec<Vec<Value>>) -> Catalogue {
    let reading = read(CatalogueReader::default(), changes, databases);
    let CatalogueReading::Whole(catalogue) = reading else {
        panic!("{reading:?}");
    };
    catalogue
}

#[track_caller]
fn check(before: Vec<Vec<Value>>, changes: Vec<Vec<Value>>, after: Vec<Vec<Value>>) {
    let number = changes.len() as u64;
    let mut catalogue = whole(0, before);
    let reading = read(CatalogueReader::since(0), number, changes);
    let CatalogueReading::Changes(changes) = reading else {
        panic!("{reading:?}");
    };
    catalogue.apply(&changes);
    let after = whole(number, after);
    let entries = |catalogue: &Catalogue| catalogue.entries().cloned().collect::<Vec<_>>();
    assert_eq!(entries(&catalogue), entries(&after));
    assert_eq!(catalogue.len(), after.len());
    assert_eq!(catalogue.changes(), Some(number));
    for entry in after.entries() {
        assert_eq!(catalogue.get(entry.id), Some(entry));
        assert_eq!(catalogue.resolve(&entry.name), Some(entry.id));
    }
}

#[test]
fn made_edited_and_deleted_databases_change_as_read_whole() {
    let edited = || {
        let mut row = row(2, "two");
        (row[0], row[7]) = (Value::Integer(8192), Value::Integer(0));
        row
    };
    let mut change = changed(2, Some("two"));
    (change[1], change[8]) = (Value::Integer(8192), Value::Integer(0));
    check(
        vec![row(1, "one"), row(2, "two")],
        vec![changed(3, Some("three")), change, changed(1, None)],
        vec![edited(), row(3, "three")],
    );
}

#[test]
fn name_of_a_deleted_database_goes_to_the_next_that_has_it() {
    check(
        vec![row(1, "name")],
        vec![changed(1, None), changed(2, Some("name"))],
        vec![row(2, "name")],
    );
    // Each row has the database's final state, whichever change it belongs to.
    check(
        vec![],
        vec![
            changed(1, None),
            changed(2, Some("name")),
            changed(1, None),
            changed(2, Some("name")),
        ],
        vec![row(2, "name")],
    );
    check(
        vec![row(1, "name")],
        vec![changed(2, Some("name")), changed(1, None)],
        vec![row(2, "name")],
    );
}

/// A branch must not be visible while it is empty or half copied.
#[test]
fn database_without_its_content_is_held_and_not_found() {
    let hidden = CatalogueEntry::unfinished_name(id(1), "branch");
    let mut catalogue = whole(0, vec![row(1, &hidden), row(2, "Zoo"), row(3, "1st")]);
    let names = |entries: Vec<&CatalogueEntry>| -> Vec<String> {
        entries
            .iter()
            .map(|entry| entry.final_name().to_owned())
            .collect()
    };
    assert_eq!(names(catalogue.unfinished().collect()), ["branch"]);
    assert_eq!(names(catalogue.finished().collect()), ["1st", "Zoo"]);
    assert_eq!(catalogue.entries().count(), 3);
    for name in ["branch", &hidden, &id(1).to_string()] {
        assert_eq!(catalogue.resolve(name), None, "{name}");
    }
    let reading = read(
        CatalogueReader::since(0),
        1,
        vec![changed(1, Some("branch"))],
    );
    let CatalogueReading::Changes(changes) = reading else {
        panic!("{reading:?}");
    };
    catalogue.apply(&changes);
    assert_eq!(catalogue.unfinished().count(), 0);
    assert_eq!(catalogue.resolve("branch"), Some(id(1)));
}

#[test]
fn tokens_that_were_called_back_are_known_by_their_settings() {
    let catalogue = whole(0, vec![]);
    let revoked: Vec<_> = catalogue
        .revoked()
        .map(|token| (token.id, token.expires))
        .collect();
    let expected = [("for-a-while", Some(5)), ("for-ever", None)];
    assert_eq!(
        revoked,
        expected.map(|(id, expires)| (id.to_owned(), expires))
    );
    assert!(catalogue.is_revoked("for-ever") && !catalogue.is_revoked("of a later version"));
}

#[test]
fn changes_that_are_not_all_on_record_are_lost() {
    let one = || vec![changed(1, Some("one"))];
    for (since, number) in [(0, 2), (1, 0), (5, 5)] {
        let reading = read(CatalogueReader::since(since), number, one());
        assert!(matches!(reading, CatalogueReading::Lost), "{reading:?}");
    }
}
