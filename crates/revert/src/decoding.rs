//! Runs the decoder of rows for the other modules.

use std::ops::ControlFlow;
use std::sync::Arc;

use tidemark_engine::table_layout;
use tidemark_protocol::{Failure, ValueRef};
use tidemark_rows::{Change, Decoder, Options, Pages, Row, Sink, Table};

use crate::states::undecoded;
use crate::values;

pub(crate) fn options(tables: Vec<String>) -> Options {
    Options {
        tables: Some(tables),
        ..Options::default()
    }
}

pub(crate) fn key_of(row: Row<'_>) -> u128 {
    // The first value keeps a rowid apart from a key of the same number.
    let kind = ValueRef::Integer(row.rowid.is_some().into());
    values::hash([kind].into_iter().chain(row.key().map(|(_, value)| value)))
}

/// Returns the table of a change, under its new name.
pub(crate) fn table_of(change: Change<'_>) -> &Table {
    match change {
        Change::Drop(table)
        | Change::Rename { to: table, .. }
        | Change::Truncate(table)
        | Change::Schema { after: table, .. }
        | Change::Touched(table) => table,
        Change::Read(row)
        | Change::Create(row)
        | Change::Update { after: row, .. }
        | Change::Delete(row) => row.table,
    }
}

/// Runs a decoder until `take` fails.
pub(crate) fn decode(
    run: impl FnOnce(&mut dyn Sink) -> Result<(), tidemark_rows::Error>,
    mut take: impl FnMut(Change<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut failure = None;
    let decoded = run(&mut |change: Change<'_>| {
        failure = take(change).err();
        failure
            .as_ref()
            .map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(()))
    });
    failure.map_or(decoded.map_err(undecoded), Err)
}

/// Reads all rows that these tables have in a state.
pub(crate) fn read_tables(
    pages: &dyn Pages,
    tables: Vec<String>,
    mut take: impl FnMut(Row<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let options = Options {
        shows_sequence: true,
        ..options(tables)
    };
    decode(
        |sink| Decoder::snapshot(pages, Arc::new(table_layout), options, sink).map(drop),
        |change| {
            let Change::Read(row) = change else {
                return Ok(());
            };
            take(row)
        },
    )
}
