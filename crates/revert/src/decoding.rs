//! Runs the decoder of rows for the other modules.

use std::ops::ControlFlow;
use std::sync::Arc;

use tidemark_engine::table_layout;
use tidemark_protocol::{Failure, PAGE_SIZE, PageNo, ValueRef};
use tidemark_rows::{Change, Decoder, Options, Pages, Row, Sink, Table, u32_at};

use crate::schema::is_among;
use crate::states::undecoded;
use crate::values;

fn options(tables: Vec<String>) -> Options {
    Options {
        tables: Some(tables),
        ..Options::default()
    }
}

pub(crate) fn open(pages: &dyn Pages, tables: &[String]) -> Result<Decoder, Failure> {
    Decoder::open(pages, Arc::new(table_layout), options(tables.to_vec())).map_err(undecoded)
}

pub(crate) fn read_page(pages: &dyn Pages, page: PageNo) -> Result<[u8; PAGE_SIZE], Failure> {
    let mut content = [0; PAGE_SIZE];
    let read = pages.page(page, &mut content);
    read.map_err(|source| undecoded(tidemark_rows::Error::Read { page, source }))?;
    Ok(content)
}

/// Returns the number at an offset of the file's header.
pub(crate) fn header(pages: &dyn Pages, at: usize) -> Result<u32, Failure> {
    Ok(u32_at(&read_page(pages, PageNo(1))?, at))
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

/// Reads all rows that these tables have in a state. They may be the shadows of other tables.
pub(crate) fn read_tables(
    pages: &dyn Pages,
    tables: Vec<String>,
    mut take: impl FnMut(Row<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if tables.is_empty() {
        return Ok(());
    }
    let options = Options {
        shows_sequence: true,
        ..options(tables.clone())
    };
    let layouts = Arc::new(move |name: &str, sql: &str| {
        let mut layout = table_layout(name, sql)?;
        layout.shadows.take_if(|_| !is_among(name, &tables));
        Ok::<_, String>(layout)
    });
    decode(
        |sink| Decoder::snapshot(pages, layouts, options, sink).map(drop),
        |change| {
            let Change::Read(row) = change else {
                return Ok(());
            };
            take(row)
        },
    )
}
