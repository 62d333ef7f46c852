//! Encodes row changes as JSON. Decoders, replays and snapshots all use this module, so their output is identical.

use std::ops::ControlFlow;
use std::sync::Arc;

use tidemark_protocol::changes::{self as wire, Format, Tables};
use tidemark_protocol::render::{ValueForm, json};
use tidemark_protocol::{
    DatabaseId, Failure, FailureKind, PageNo, Position, ValueRef, with_causes,
};
use tidemark_rows::{Change, Decoder, Error, Options, Pages, Row, Sink, Table};

use super::context::Context;
use super::entry::{Entry, EntryBuilder, Header};
use super::layouts::CountedLayouts;
use super::long_rows::LongRows;

/// Turns the transactions after a state into entries.
pub(super) struct Encoder {
    walk: Decoder,
    layouts: Arc<CountedLayouts>,
    format: Format,
}

impl Encoder {
    /// Creates an encoder at `state`, which reads the selected tables once.
    pub(super) fn open(
        layouts: Arc<CountedLayouts>,
        state: &dyn Pages,
        format: Format,
        tables: Option<&Tables>,
    ) -> Result<Self, Failure> {
        Self::with(layouts, state, format, options(format, tables))
    }

    /// Like [`Self::open`], but detects renames as 0.2.0 did.
    pub(super) fn guessing_renames(
        layouts: Arc<CountedLayouts>,
        state: &dyn Pages,
        format: Format,
        tables: Option<&Tables>,
    ) -> Result<Self, Failure> {
        let options = Options {
            guesses_renames: true,
            ..options(format, tables)
        };
        Self::with(layouts, state, format, options)
    }

    fn with(
        layouts: Arc<CountedLayouts>,
        state: &dyn Pages,
        format: Format,
        options: Options,
    ) -> Result<Self, Failure> {
        let walk = Decoder::open(state, Arc::clone(&layouts) as _, options);
        let walk = walk.map_err(|error| failure(&error))?;
        Ok(Self {
            walk,
            layouts,
            format,
        })
    }

    /// Advances to `new`, and returns the changes as an entry. After an error the encoder must be dropped.
    pub(super) fn advance(
        &mut self,
        context: &Context,
        header: Header,
        (old, new): (&dyn Pages, &dyn Pages),
        written: impl IntoIterator<Item = PageNo>,
    ) -> Result<Entry, Failure> {
        let mut entry = encode(context, header, self.format, |sink| {
            self.walk.advance(old, new, written, sink)
        })?;
        self.layouts.keep_only(&self.walk);
        entry.corrected = self.walk.corrected().to_vec();
        Ok(entry)
    }

    /// Advances to `new`, and discards the changes.
    pub(super) fn skip(
        &mut self,
        (old, new): (&dyn Pages, &dyn Pages),
        written: Vec<PageNo>,
    ) -> Result<(), Failure> {
        let mut ignore = |_: Change<'_>| ControlFlow::Continue(());
        let walked = self.walk.advance(old, new, written, &mut ignore);
        walked.map_err(|error| failure(&error))
    }
}

/// Encodes all rows of the state at `position`.
pub(super) fn snapshot(
    context: &Context,
    database: DatabaseId,
    position: Position,
    state: &dyn Pages,
    format: Format,
    tables: Option<&Tables>,
) -> Result<Entry, Failure> {
    let layouts = CountedLayouts::new(context, database);
    encode(
        context,
        Header::between(position, position),
        format,
        |sink| Decoder::snapshot(state, layouts, options(format, tables), sink).map(drop),
    )
}

fn options(format: Format, tables: Option<&Tables>) -> Options {
    Options {
        tables: tables.map(|tables| tables.names().map(str::to_owned).collect()),
        rows_only: format == Format::Debezium,
        ..Options::default()
    }
}

pub(super) fn failure(error: &Error) -> Failure {
    if let Error::Refused(refusal) = error {
        return Failure::clone(refusal);
    }
    let kind = if matches!(error, Error::Read { .. }) {
        FailureKind::Unavailable
    } else {
        FailureKind::Internal
    };
    Failure::new(
        kind,
        format!("cannot read the changed rows: {}", with_causes(error)),
    )
}

fn encode(
    context: &Context,
    mut header: Header,
    format: Format,
    walk: impl FnOnce(&mut dyn Sink) -> Result<(), Error>,
) -> Result<Entry, Failure> {
    if format == Format::Debezium {
        // Debezium requires a time. Rows that no single commit wrote have the time at which they are read.
        header.ts_ms.get_or_insert_with(|| context.clock.unix_ms());
    }
    let mut entry = EntryBuilder::new(context, header);
    let mut pushed = Ok(());
    let walked = walk(&mut |change: Change<'_>| {
        pushed = push(&mut entry, change, format);
        match pushed {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    });
    pushed?;
    walked.map_err(|error| failure(&error))?;
    entry.finish()
}

fn push(entry: &mut EntryBuilder<'_>, change: Change<'_>, format: Format) -> Result<(), Failure> {
    let mut push_row = |op, row: Row<'_>, before: Option<Row<'_>>, after: Option<Row<'_>>| {
        let long = LongRows::of([before, after]);
        entry.push(&row.table.name, long, |out| match format {
            Format::Tidemark => write_tidemark(out, op, row, [before, after]),
            Format::Debezium => write_debezium(out, op, row, [before, after]),
        })
    };
    let name = |table: &Table| table.name.clone();
    let (table, change) = match change {
        Change::Read(row) => return push_row("r", row, None, Some(row)),
        Change::Create(row) => return push_row("c", row, None, Some(row)),
        Change::Update { before, after } => return push_row("u", after, Some(before), Some(after)),
        Change::Delete(row) => return push_row("d", row, Some(row), None),
        Change::Drop(it) => (it, wire::Change::Drop { table: name(it) }),
        Change::Truncate(it) => (it, wire::Change::Truncate { table: name(it) }),
        Change::Touched(it) => (it, wire::Change::Touched { table: name(it) }),
        Change::Schema {
            before,
            after,
            added,
        } => (after, schema(before, after, added)),
        Change::Rename { from, to } => {
            entry.note_rename(&from.name, &to.name);
            let (table, from) = (name(to), name(from));
            (to, wire::Change::Rename { table, from })
        }
    };
    entry.push(&table.name, LongRows::default(), |out| {
        serde_json::to_writer(out, &change).expect("a Vec takes every write");
    })
}

fn schema(before: Option<&Table>, after: &Table, added: usize) -> wire::Change {
    let columns = &after.layout.columns;
    let described = columns.iter().map(|column| wire::Column {
        name: column.name.clone(),
        declared_type: column.declared_type.clone(),
    });
    let key = after.layout.key.iter().map(|at| columns[*at].name.clone());
    let added = columns[columns.len() - added..].iter();
    let added = added.map(|column| (column.name.clone(), column.default.clone()));
    wire::Change::Schema {
        table: after.name.clone(),
        before: before.map(|table| table.sql.clone()),
        after: after.sql.clone(),
        columns: described.collect(),
        key: key.collect(),
        added: wire::Row(added.collect()),
    }
}

const IMAGE_KEYS: [&[u8]; 2] = [br#","before":"#, br#","after":"#];

fn write_tidemark(out: &mut Vec<u8>, op: &str, row: Row<'_>, images: [Option<Row<'_>>; 2]) {
    out.extend_from_slice(br#"{"op":"#);
    json::string(out, op);
    out.push(b',');
    write_table_and_key(out, row, Format::Tidemark);
    for (key, image) in IMAGE_KEYS.into_iter().zip(images) {
        if let Some(image) = image {
            out.extend_from_slice(key);
            write_row(out, image, Format::Tidemark);
        }
    }
    out.push(b'}');
}

/// Writes a Debezium event but leaves its `source` object unclosed: the cursor in it depends on each consumer's table filter.
fn write_debezium(out: &mut Vec<u8>, op: &str, row: Row<'_>, images: [Option<Row<'_>>; 2]) {
    out.extend_from_slice(br#"{"op":"#);
    json::string(out, op);
    for (key, image) in IMAGE_KEYS.into_iter().zip(images) {
        out.extend_from_slice(key);
        match image {
            Some(image) => write_row(out, image, Format::Debezium),
            None => out.extend_from_slice(b"null"),
        }
    }
    out.extend_from_slice(br#","source":{"#);
    write_table_and_key(out, row, Format::Debezium);
}

fn write_table_and_key(out: &mut Vec<u8>, row: Row<'_>, format: Format) {
    out.extend_from_slice(br#""table":"#);
    json::string(out, &row.table.name);
    out.extend_from_slice(br#","key":"#);
    write_object(out, row.key(), format, |_| false);
}

fn write_row(out: &mut Vec<u8>, row: Row<'_>, format: Format) {
    let columns = &row.table.layout.columns;
    let names = columns.iter().map(|it| it.name.as_str());
    let fields = names.zip(row.values.iter().copied());
    write_object(out, fields, format, |at| columns[at].is_boolean());
}

fn write_object<'r>(
    out: &mut Vec<u8>,
    fields: impl Iterator<Item = (&'r str, ValueRef<'r>)>,
    format: Format,
    is_boolean: impl Fn(usize) -> bool,
) {
    out.push(b'{');
    for (index, (name, value)) in fields.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        json::string(out, name);
        out.push(b':');
        match (format, value) {
            // Write boolean columns as JSON booleans, because Flink reads the number 1 as false.
            (Format::Debezium, ValueRef::Integer(bit @ 0..=1)) if is_boolean(index) => {
                out.extend_from_slice(if bit == 1 { b"true" } else { b"false" });
            }
            (Format::Debezium, ValueRef::Blob(bytes)) => json::base64_string(out, bytes),
            (Format::Debezium, ValueRef::Real(f64::INFINITY)) => json::string(out, "Infinity"),
            (Format::Debezium, ValueRef::Real(f64::NEG_INFINITY)) => json::string(out, "-Infinity"),
            _ => json::value(out, value, ValueForm::Exact),
        }
    }
    out.push(b'}');
}
