//! Streaming responses, so that a large one need not be in memory at once.
//!
//! 1. The headers and the first [`PREFIX_BYTES`] are received as usual, with retries. Most responses end there.
//! 2. [`receive_rest`] receives the rest in its own task, no faster than the caller reads.
//! 3. [`AnswerStream`] parses the JSON incrementally: the results, their rows, and the fields that follow.
//!
//! A node disconnects a client that stops reading, as happens while a user pages through the output. So [`receive_rest`] buffers all
//! the rest once the reader has been idle for [`READER_IDLE_MAX`].

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use serde::Deserialize;
use tidemark_protocol::Value;
use tidemark_protocol::exact_json::Exact;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::{sleep, timeout};

use crate::answer::{Answers, Meta, RawResult};
use crate::answer_body::AnswerBody;
use crate::error::Error;
use crate::unread_rows::UnreadResult;

/// Bytes buffered before the first row is returned. A response that is cut off within them is retried.
pub(crate) const PREFIX_BYTES: usize = 64 << 10;
/// The size of the read-ahead buffer.
const READ_AHEAD_BYTES: usize = 1 << 20;
/// If the reader is idle this long, the rest of the response is buffered. Well below the node's timeout of 30 s.
const READER_IDLE_MAX: Duration = Duration::from_secs(5);

/// An answer whose rows are read while they arrive.
///
/// ```no_run
/// # async fn example(database: tidemark_client::Database) -> Result<(), tidemark_client::Error> {
/// let mut answer = database.exec("SELECT * FROM visits").stream().await?;
/// while let Some(columns) = answer.next_result().await? {
///     println!("{}", columns.join(", "));
///     loop {
///         let rows = answer.next_rows().await?;
///         if rows.is_empty() {
///             break;
///         }
///         for row in rows {
///             println!("{row:?}");
///         }
///     }
/// }
/// println!("read at {:?}", answer.so_far().bookmark);
/// # Ok(())
/// # }
/// ```
///
/// Once the stream is returned, the statements have taken effect. A truncated response is an [`Error::Decode`].
#[derive(Debug)]
pub struct AnswerStream {
    text: JsonReader,
    section: Section,
    /// The column names of the current result.
    columns: Vec<String>,
    meta: Meta,
    so_far: Answers<UnreadResult>,
    /// Set if the stream wraps an already parsed response. `text` is then unused.
    whole: Option<ParsedAnswer>,
}

/// The unread part of an already parsed response.
#[derive(Debug)]
struct ParsedAnswer {
    /// The rows of the current result.
    rows: Vec<Vec<Value>>,
    results: std::vec::IntoIter<RawResult>,
}

impl From<Answers> for AnswerStream {
    /// Makes a stream from a complete response, such as that of a [`Connection`](crate::Connection).
    fn from(answers: Answers) -> Self {
        let so_far = Answers {
            results: Vec::new(),
            bookmark: answers.bookmark,
            served_by: answers.served_by,
            repeated: answers.repeated,
            delivered: answers.delivered,
            request: answers.request,
            attempts: answers.attempts,
        };
        let (rows, results) = (Vec::new(), answers.results.into_iter());
        Self {
            whole: Some(ParsedAnswer { rows, results }),
            ..Self::new(so_far, Bytes::new(), None)
        }
    }
}

/// The parser's position in the response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Section {
    Beginning,
    BetweenResults,
    AmongRows,
    End,
}

impl AnswerStream {
    /// Creates a stream whose body starts with `beginning`. `so_far` has the values from the headers.
    pub(crate) fn new(
        so_far: Answers<UnreadResult>,
        beginning: Bytes,
        rest: Option<Receiver<Result<Bytes, Error>>>,
    ) -> Self {
        Self {
            text: JsonReader {
                buffer: beginning.into(),
                scanned: 0,
                scan: Scan::default(),
                rest,
            },
            section: Section::Beginning,
            columns: Vec::new(),
            meta: Meta::default(),
            so_far,
            whole: None,
        }
    }

    /// Returns the serving node, the bookmark, and the metadata of each result read so far. The results have no rows.
    pub fn so_far(&self) -> &Answers<UnreadResult> {
        &self.so_far
    }

    /// Advances to the next result and returns its column names, which are empty for a statement without a result. Skips the unread
    /// rows of the previous result. Returns `None` at the end of the response.
    pub async fn next_result(&mut self) -> Result<Option<Vec<String>>, Error> {
        if let Some(whole) = &mut self.whole {
            let Some(result) = whole.results.next() else {
                whole.rows.clear();
                return Ok(None);
            };
            whole.rows = result.rows;
            let columns = result.columns;
            let account = UnreadResult::without_rows(columns.clone(), result.meta, result.bookmark);
            self.so_far.results.push(account);
            return Ok(Some(columns));
        }
        let next = self.find_result().await;
        self.end_if_failed(next)
    }

    /// Waits for at least one row of the current result, and returns all that have arrived. Empty at the result's end.
    pub async fn next_rows(&mut self) -> Result<Vec<Vec<Value>>, Error> {
        if let Some(whole) = &mut self.whole {
            return Ok(std::mem::take(&mut whole.rows));
        }
        let next = self.find_rows().await;
        self.end_if_failed(next)
    }

    /// Ends the stream if `outcome` is an error.
    fn end_if_failed<T>(&mut self, outcome: Result<T, Error>) -> Result<T, Error> {
        if outcome.is_err() {
            self.section = Section::End;
        }
        outcome
    }

    async fn find_result(&mut self) -> Result<Option<Vec<String>>, Error> {
        while !self.find_rows().await?.is_empty() {}
        if self.section == Section::Beginning {
            self.text.open(b'{').await?;
            while self.text.field().await?.ok_or_else(no_result)? != "result" {
                self.text.value().await?;
            }
            self.text.open(b'[').await?;
            self.section = Section::BetweenResults;
        }
        if self.section == Section::End {
            return Ok(None);
        }
        if self.text.try_close().await? {
            while self.text.field().await?.is_some() {
                self.text.value().await?;
            }
            self.section = Section::End;
            return Ok(None);
        }
        self.columns.clear();
        self.meta = Meta::default();
        self.text.open(b'{').await?;
        self.read_statement().await?;
        Ok(Some(self.columns.clone()))
    }

    /// Parses a statement's JSON object up to its rows or its end.
    async fn read_statement(&mut self) -> Result<(), Error> {
        while let Some(name) = self.text.field().await? {
            match name.as_str() {
                "results" => {
                    if self.find_first_row().await? {
                        self.section = Section::AmongRows;
                        return Ok(());
                    }
                }
                "meta" => self.meta = read(&self.text.value().await?)?,
                _ => drop(self.text.value().await?),
            }
        }
        let (columns, meta) = (self.columns.clone(), std::mem::take(&mut self.meta));
        let bookmark = self.so_far.bookmark.clone();
        let result = UnreadResult::without_rows(columns, meta, bookmark);
        self.so_far.results.push(result);
        self.section = Section::BetweenResults;
        Ok(())
    }

    /// Reads `results` up to its first row. Returns whether it has a list of rows.
    async fn find_first_row(&mut self) -> Result<bool, Error> {
        if self.text.first().await? != b'{' {
            self.text.value().await?;
            return Ok(false);
        }
        self.text.open(b'{').await?;
        while let Some(name) = self.text.field().await? {
            match name.as_str() {
                "columns" => self.columns = read(&self.text.value().await?)?,
                "rows" => {
                    self.text.open(b'[').await?;
                    return Ok(true);
                }
                _ => drop(self.text.value().await?),
            }
        }
        Ok(false)
    }

    async fn find_rows(&mut self) -> Result<Vec<Vec<Value>>, Error> {
        let mut rows = Vec::new();
        while self.section == Section::AmongRows {
            let next = self.text.next();
            if next == Some(b']') {
                if !rows.is_empty() {
                    break;
                }
                self.text.buffer.advance(1);
                // Skip the remaining fields of `results`, then parse the rest of the statement's object.
                while self.text.field().await?.is_some() {
                    self.text.value().await?;
                }
                self.read_statement().await?;
                continue;
            }
            match next.and_then(|_| self.text.try_value()) {
                Some(text) => rows.push(self.row(&text)?),
                None if rows.is_empty() => self.text.fill().await?,
                None => break,
            }
        }
        Ok(rows)
    }

    fn row(&self, text: &[u8]) -> Result<Vec<Value>, Error> {
        let row: Vec<Exact> = read(text)?;
        if row.len() != self.columns.len() {
            return Err(Error::decode(format!(
                "a row has {} values, expected {}",
                row.len(),
                self.columns.len()
            )));
        }
        Ok(row.into_iter().map(|Exact(value)| value).collect())
    }
}

fn read<'t, T: Deserialize<'t>>(text: &'t [u8]) -> Result<T, Error> {
    serde_json::from_slice(text).map_err(|error| Error::decode(error.to_string()))
}

fn no_result() -> Error {
    Error::decode("it has no results")
}

/// An incremental reader of JSON that arrives in arbitrary chunks.
#[derive(Debug)]
struct JsonReader {
    /// Bytes received but not yet consumed.
    buffer: BytesMut,
    /// Bytes of the next value that were scanned without finding its end.
    scanned: usize,
    scan: Scan,
    /// The remaining chunks. `None` if the whole body arrived at the start.
    rest: Option<Receiver<Result<Bytes, Error>>>,
}

impl JsonReader {
    /// Waits for more of the answer.
    async fn fill(&mut self) -> Result<(), Error> {
        let piece = match &mut self.rest {
            Some(rest) => rest.recv().await,
            None => None,
        };
        let piece = piece.ok_or_else(|| Error::decode("it ends too early"))?;
        self.buffer.extend_from_slice(&piece?);
        Ok(())
    }

    /// Skips separators, and peeks at the first byte of the next value or closing bracket, if it has arrived.
    fn next(&mut self) -> Option<u8> {
        let is_between = |byte: &&u8| matches!(byte, b',' | b':') || byte.is_ascii_whitespace();
        if self.scanned == 0 {
            let between = self.buffer.iter().take_while(is_between).count();
            self.buffer.advance(between);
        }
        self.buffer.first().copied()
    }

    async fn first(&mut self) -> Result<u8, Error> {
        loop {
            match self.next() {
                Some(byte) => return Ok(byte),
                None => self.fill().await?,
            }
        }
    }

    /// Takes the next value, if it has arrived completely.
    fn try_value(&mut self) -> Option<Bytes> {
        let end = self.scan.end(&self.buffer[self.scanned..]);
        let Some(end) = end else {
            self.scanned = self.buffer.len();
            return None;
        };
        let value = self.buffer.split_to(self.scanned + end);
        (self.scanned, self.scan) = (0, Scan::default());
        Some(value.freeze())
    }

    async fn value(&mut self) -> Result<Bytes, Error> {
        self.first().await?;
        loop {
            match self.try_value() {
                Some(value) => return Ok(value),
                None => self.fill().await?,
            }
        }
    }

    /// Enters an object or a list.
    async fn open(&mut self, bracket: u8) -> Result<(), Error> {
        let found = self.first().await?;
        if found != bracket {
            let (found, bracket) = (char::from(found), char::from(bracket));
            return Err(Error::decode(format!(
                "found '{found}', expected '{bracket}'"
            )));
        }
        self.buffer.advance(1);
        Ok(())
    }

    /// Consumes a closing bracket if one is next. Returns whether it did.
    async fn try_close(&mut self) -> Result<bool, Error> {
        let closes = matches!(self.first().await?, b']' | b'}');
        self.buffer.advance(usize::from(closes));
        Ok(closes)
    }

    /// The name of the next field of an object. `None` after the last.
    async fn field(&mut self) -> Result<Option<String>, Error> {
        if self.try_close().await? {
            return Ok(None);
        }
        read(&self.value().await?).map(Some)
    }
}

/// Looks for the end of a value.
#[derive(Debug, Default)]
struct Scan {
    /// Objects and lists that are open.
    depth: usize,
    is_in_text: bool,
    /// Whether the previous byte began an escape sequence.
    is_escaped: bool,
}

impl Scan {
    /// Continues the scan. Returns the offset in `piece` at which the value ends, if it does.
    fn end(&mut self, piece: &[u8]) -> Option<usize> {
        for (at, byte) in piece.iter().enumerate() {
            if self.is_in_text {
                match byte {
                    _ if self.is_escaped => self.is_escaped = false,
                    b'\\' => self.is_escaped = true,
                    b'"' => {
                        self.is_in_text = false;
                        if self.depth == 0 {
                            return Some(at + 1);
                        }
                    }
                    _ => {}
                }
                continue;
            }
            match byte {
                b'"' => self.is_in_text = true,
                b'[' | b'{' => self.depth += 1,
                // The end of a number, `true`, `false` or `null`.
                b']' | b'}' | b',' if self.depth == 0 => return Some(at),
                b']' | b'}' => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        return Some(at + 1);
                    }
                }
                _ => {}
            }
        }
        None
    }
}

/// Spawns a task that receives the rest of a response, at most `left` bytes. `wait` is the timeout for each chunk.
pub(crate) fn receive_rest(
    response: AnswerBody,
    left: usize,
    wait: Duration,
) -> Receiver<Result<Bytes, Error>> {
    let (to, from) = channel(1);
    tokio::spawn(read_ahead(to, response, left, wait));
    from
}

async fn read_ahead(
    to: Sender<Result<Bytes, Error>>,
    mut response: AnswerBody,
    mut left: usize,
    wait: Duration,
) {
    let mut held: VecDeque<Result<Bytes, Error>> = VecDeque::new();
    let mut held_bytes = 0;
    let mut has_ended = false;
    let mut is_slow = false;
    while !has_ended || !held.is_empty() {
        let takes = !has_ended && (held_bytes < READ_AHEAD_BYTES || is_slow);
        tokio::select! {
            reader = to.reserve(), if !held.is_empty() => {
                let (Ok(reader), Some(piece)) = (reader, held.pop_front()) else {
                    return;
                };
                held_bytes -= piece.as_ref().map_or(0, Bytes::len);
                is_slow = false;
                reader.send(piece);
            }
            piece = timeout(wait, response.chunk()), if takes => {
                let piece = match piece {
                    Ok(Ok(Some(piece))) if piece.len() <= left => Ok(piece),
                    Ok(Ok(Some(_))) => Err("it exceeds the client's limit".to_owned()),
                    Ok(Ok(None)) => {
                        has_ended = true;
                        continue;
                    }
                    Ok(Err(error)) => Err(format!("it breaks off: {error}")),
                    Err(_) => Err(format!("nothing more came within {wait:?}")),
                };
                has_ended = piece.is_err();
                let length = piece.as_ref().map_or(0, Bytes::len);
                held_bytes += length;
                left -= length;
                held.push_back(piece.map_err(Error::decode));
            }
            () = sleep(READER_IDLE_MAX), if !takes && !has_ended => is_slow = true,
            // The reader is gone.
            () = to.closed() => return,
        }
    }
}

#[cfg(test)]
mod tests;
