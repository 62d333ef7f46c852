//! Builds one consumer's messages from shared entries: filters by table, splits into parts, and adds cursors.

use std::fmt;
use std::io::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use tidemark_host::budget::Pool;
use tidemark_protocol::changes::{ChangesRequest, Cursor, Format, Inside, Item};
use tidemark_protocol::render::counted;
use tidemark_protocol::{Bookmark, BookmarkKey, DatabaseId, Failure, FailureKind, Position};
use tidemark_rows::LONG_RECORD_BYTES;

use super::entry::{Entry, Header, TableChunk};
use super::long_rows;

/// The bytes allowed for a message's fields other than the changes.
const FRAME_BYTES: usize = 320;
/// The bytes allowed for the fields added to each Debezium envelope, without the database's name.
const ENVELOPE_BYTES: usize = 330;

/// One consumer's request, with the data needed to build its messages.
pub(super) struct Selection {
    pub(super) database: DatabaseId,
    pub(super) name: String,
    pub(super) key: BookmarkKey,
    pub(super) request: ChangesRequest,
    pub(super) part_bytes: usize,
}

/// A consumer's progress through an entry. The counts include only changes of the selected tables.
#[derive(Clone)]
pub(super) struct EntryReader {
    pub(super) entry: Arc<Entry>,
    pub(super) total: usize,
    pub(super) sent: usize,
}

impl Selection {
    pub(super) fn bookmark(&self, position: Position) -> Bookmark {
        Bookmark::issue(&self.key, self.database, position)
    }

    /// Whether filtering a shared entry by table yields this consumer's changes. A table that is renamed into the selection must come
    /// with all its rows, which only a replay provides.
    pub(super) fn can_share(&self, entry: &Entry) -> bool {
        let mut renames = entry.renames.iter();
        renames.all(|(from, to)| self.selects(from) == self.selects(to))
    }

    /// Whether `cursor` points into this entry as release 0.2.0 decoded it, with other renames. If so, it must be decoded that way again.
    pub(super) fn needs_legacy_renames(&self, entry: &Entry, cursor: Cursor) -> bool {
        let plain = Inside::check_of(entry.header.next);
        cursor.inside.is_some_and(|it| it.state_check == plain) && self.state_check(entry) != plain
    }

    /// Returns the checksum that a mid-entry cursor carries. Its bits are inverted if release 0.2.0 decodes the entry into different
    /// changes, so that an offset from one release is never applied to the other's changes.
    fn state_check(&self, entry: &Entry) -> u32 {
        let check = Inside::check_of(entry.header.next);
        let mut corrected = entry.corrected.iter();
        match corrected.any(|(from, to)| self.selects(from) && self.selects(to)) {
            true => !check,
            false => check,
        }
    }

    /// Begins to read the entry that follows a cursor.
    pub(super) fn begin(&self, entry: Arc<Entry>, cursor: Cursor) -> Result<EntryReader, Failure> {
        let total = self.runs(&entry).map(|run| run.count).sum();
        let mut sent = 0;
        if let Some(inside) = cursor.inside {
            if inside.state_check != self.state_check(&entry) {
                return Err(lost(cursor));
            }
            sent = inside.count.try_into().unwrap_or(usize::MAX);
        }
        if sent > 0 && sent >= total {
            let text = format!(
                "cursor {cursor} is not inside the {total} changes that it names: pass a cursor unchanged"
            );
            return Err(Failure::bad_request(text));
        }
        Ok(EntryReader { entry, total, sent })
    }

    /// Returns a cursor inside an entry, after its first `count` changes.
    pub(super) fn inside(&self, header: &Header, count: usize, state_check: u32) -> Cursor {
        Cursor {
            bookmark: self.bookmark(header.base),
            inside: Some(Inside {
                is_snapshot: header.is_snapshot(),
                count: count as u64,
                request_check: self.request.check(),
                state_check,
            }),
        }
    }

    /// Returns the next message: its cursor, its number of changes, and its JSON.
    pub(super) fn next_message(
        &self,
        reading: &EntryReader,
        memory: &Pool,
    ) -> Result<(Cursor, usize, Bytes), Failure> {
        let EntryReader { entry, total, sent } = reading;
        let header = &entry.header;
        let (lines, bytes) = self.next_lines(reading)?;
        let (count, state_check) = (lines.len(), self.state_check(entry));
        let bookmark = self.bookmark(header.next);
        let cursor_after = |count| match count == *total {
            true => Cursor::from(bookmark),
            false => self.inside(header, count, state_check),
        };
        let cursor = cursor_after(sent + count);
        let is_long = bytes > self.part_bytes.max(LONG_RECORD_BYTES);
        let memory = is_long
            .then(|| long_rows::reserve(memory, 0, bytes))
            .transpose()?;
        let mut out = Vec::with_capacity(bytes);
        begin_message(
            &mut out,
            cursor,
            bookmark,
            Some(header),
            cursor.inside.is_none(),
        );
        let envelope = self.envelope(header);
        for (order, line) in (sent + 1..).zip(lines) {
            out.extend_from_slice(line);
            match &envelope {
                Some((source, rest)) => {
                    let cursor = cursor_after(order);
                    put(&mut out, format_args!("{source}{cursor}{rest}{order}}}}},"));
                }
                None => out.push(b','),
            }
        }
        out.pop_if(|last| *last == b',');
        out.extend_from_slice(b"]}");
        let out = match memory {
            Some(memory) => counted(out, memory),
            None => out.into(),
        };
        Ok((cursor, count, out))
    }

    /// Returns the changes for the next message, and an upper bound on its size. The result depends only on the start offset and the
    /// size limit, so a consumer that resumes gets the same message again.
    fn next_lines<'e>(&self, reading: &'e EntryReader) -> Result<(Vec<&'e [u8]>, usize), Failure> {
        let added_bytes = match self.request.format {
            Format::Tidemark => ",".len(),
            Format::Debezium => ENVELOPE_BYTES + self.name.len(),
        };
        let asked = self.request.part_bytes.and_then(|it| it.try_into().ok());
        let bytes_max = self.part_bytes.min(asked.unwrap_or(usize::MAX));
        let (mut lines, mut bytes) = (Vec::new(), FRAME_BYTES);
        let mut skipped = reading.sent;
        for run in self.runs(&reading.entry) {
            if skipped >= run.count {
                skipped -= run.count;
                continue;
            }
            let all = reading.entry.read(run)?.split(|byte| *byte == b'\n');
            for line in all.take(run.count).skip(std::mem::take(&mut skipped)) {
                let more = line.len() + added_bytes;
                if bytes + more > bytes_max && !lines.is_empty() {
                    return Ok((lines, bytes));
                }
                bytes += more;
                lines.push(line);
            }
        }
        Ok((lines, bytes))
    }

    /// Returns two fixed parts of a Debezium envelope: the text before a row's cursor, and from there to its `total_order`.
    fn envelope(&self, header: &Header) -> Option<(String, String)> {
        (self.request.format == Format::Debezium).then(|| {
            let (db, ts_ms) = (serde_json::json!(self.name), serde_json::json!(header.ts_ms));
            let (id, snapshot) = (self.bookmark(header.next), header.is_snapshot());
            (
                format!(r#","connector":"tidemark","db":{db},"ts_ms":{ts_ms},"snapshot":"{snapshot}","cursor":""#),
                format!(r#""}},"ts_ms":{ts_ms},"transaction":{{"id":"{id}","total_order":"#),
            )
        })
    }

    fn runs<'e>(&self, entry: &'e Entry) -> impl Iterator<Item = &'e TableChunk> {
        entry.runs.iter().filter(|run| self.selects(&run.table))
    }

    fn selects(&self, table: &str) -> bool {
        let tables = self.request.tables.as_ref();
        tables.is_none_or(|tables| tables.contains(table))
    }
}

pub(super) fn heartbeat(cursor: Cursor) -> Item {
    empty_message(cursor, cursor.inside.is_none())
}

/// Returns a heartbeat for use while changes are being prepared. A `stale` message would make the client switch nodes instead.
pub(super) fn late_heartbeat(cursor: Cursor) -> Item {
    empty_message(cursor, false)
}

fn empty_message(cursor: Cursor, last: bool) -> Item {
    let mut out = Vec::with_capacity(FRAME_BYTES);
    begin_message(&mut out, cursor, cursor.bookmark, None, last);
    out.extend_from_slice(b"]}");
    Item::Changes {
        cursor,
        rows: 0,
        json: out.into(),
    }
}

/// Adds the field `stale` to a message: the reason why the local copy may lack later transactions.
pub(super) fn with_stale(message: &[u8], reason: &str) -> Vec<u8> {
    let field = format!(r#","stale":{}}}"#, serde_json::json!(reason));
    [&message[..message.len() - 1], field.as_bytes()].concat()
}

pub(super) fn lost(cursor: Cursor) -> Failure {
    let text = format!(
        "the history of this database does not contain {cursor}, as after the recovery of a cluster: \
         begin again with since=snapshot"
    );
    Failure::new(FailureKind::LostCursor, text)
}

fn begin_message(
    out: &mut Vec<u8>,
    cursor: Cursor,
    bookmark: Bookmark,
    header: Option<&Header>,
    last: bool,
) {
    put(
        out,
        format_args!(r#"{{"type":"changes","cursor":"{cursor}","bookmark":"{bookmark}""#),
    );
    if let Some(ts_ms) = header.and_then(|header| header.ts_ms) {
        put(out, format_args!(r#","ts_ms":{ts_ms}"#));
    }
    if let Some(request) = header.and_then(|header| header.request) {
        put(out, format_args!(r#","request":"{request}""#));
    }
    if header.map_or(cursor.is_in_snapshot(), Header::is_snapshot) {
        out.extend_from_slice(br#","snapshot":true"#);
    }
    put(out, format_args!(r#","last":{last},"changes":["#));
}

fn put(out: &mut Vec<u8>, text: fmt::Arguments<'_>) {
    out.write_fmt(text).expect("a Vec takes every write");
}
