//! Results whose rows stay JSON text, and are parsed on demand.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use tidemark_protocol::Value;
use tidemark_protocol::exact_json::Exact;

use crate::answer::Meta;
use crate::error::Error;

/// Rows of one statement, parsed one at a time, so they use no more memory than their JSON.
///
/// ```no_run
/// # async fn example(database: tidemark_client::Database) -> Result<(), tidemark_client::Error> {
/// let answers = database.exec("SELECT * FROM visits").unread().await?;
/// for result in &answers.results {
///     for row in result.rows() {
///         println!("{:?}", row?);
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, PartialEq, Debug, Default)]
#[non_exhaustive]
pub struct UnreadResult {
    /// Names of the columns. Empty for a statement without a result.
    pub columns: Vec<String>,
    /// The execution metadata.
    pub meta: Meta,
    /// The bookmark of the database state that was read or written.
    pub bookmark: Option<String>,
    /// The rows as JSON arrays with commas between them.
    rows: Bytes,
}

impl UnreadResult {
    /// Iterates over the rows, each with one value per column. Ends after the first parse error.
    pub fn rows(&self) -> UnreadRows<'_> {
        UnreadRows {
            rest: &self.rows,
            columns: self.columns.len(),
        }
    }

    /// A result of which the rows are not kept.
    pub(crate) fn without_rows(columns: Vec<String>, meta: Meta, bookmark: Option<String>) -> Self {
        Self {
            columns,
            meta,
            bookmark,
            rows: Bytes::new(),
        }
    }

    /// The results of a whole answer of `/raw`.
    pub(crate) fn all(answer: &Bytes, bookmark: Option<&str>) -> Result<Vec<Self>, Error> {
        #[derive(Deserialize)]
        struct Envelope<'a> {
            #[serde(borrow)]
            result: Vec<StatementResult<'a>>,
        }
        #[derive(Deserialize)]
        struct StatementResult<'a> {
            #[serde(default, borrow)]
            results: Option<ColumnsAndRows<'a>>,
            #[serde(default)]
            meta: Meta,
        }
        #[derive(Deserialize)]
        struct ColumnsAndRows<'a> {
            columns: Vec<String>,
            #[serde(borrow)]
            rows: &'a RawValue,
        }

        let envelope: Envelope<'_> =
            serde_json::from_slice(answer).map_err(|error| Error::decode(error.to_string()))?;
        let result = |StatementResult { results, meta }| {
            let (columns, rows) = match results {
                Some(ColumnsAndRows { columns, rows }) => (columns, strip_brackets(rows)?),
                None => (Vec::new(), ""),
            };
            Ok(Self {
                columns,
                meta,
                bookmark: bookmark.map(str::to_owned),
                rows: answer.slice_ref(rows.as_bytes()),
            })
        };
        envelope.result.into_iter().map(result).collect()
    }
}

/// Returns the text between the brackets of a JSON array.
fn strip_brackets(list: &RawValue) -> Result<&str, Error> {
    let text = list.get();
    text.strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'))
        .ok_or_else(|| Error::decode("rows are no list"))
}

/// The rows of an [`UnreadResult`].
#[derive(Clone, Debug)]
pub struct UnreadRows<'r> {
    rest: &'r [u8],
    columns: usize,
}

impl Iterator for UnreadRows<'_> {
    type Item = Result<Vec<Value>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let is_between = |byte: &u8| *byte == b',' || byte.is_ascii_whitespace();
        let start = self.rest.iter().position(|byte| !is_between(byte))?;
        let rest = &self.rest[start..];
        let mut rows = serde_json::Deserializer::from_slice(rest).into_iter::<Vec<Exact>>();
        let row = match rows.next()? {
            Ok(row) if row.len() == self.columns => {
                self.rest = &rest[rows.byte_offset()..];
                return Some(Ok(row.into_iter().map(|Exact(value)| value).collect()));
            }
            Ok(row) => format!("a row has {} values, expected {}", row.len(), self.columns),
            Err(error) => error.to_string(),
        };
        self.rest = &[];
        Some(Err(Error::decode(row)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn rows_are_those_of_the_answer_and_can_be_read_twice() {
        let text = r#"{"success":true,"result":[
            {"results":{"columns":["a","b"],"rows":[[1,"],["], [2.5,{"base64":"AA=="}]]},"meta":{"changes":3}},
            {"results":{"columns":["c"],"rows":[]},"meta":{}}, {"meta":{}}]}"#;
        let answer = Bytes::from_static(text.as_bytes());
        let results = UnreadResult::all(&answer, Some("here")).unwrap();
        let [first, second, third] = results.as_slice() else {
            panic!("{results:?}");
        };
        let want = [
            vec![Value::Integer(1), Value::from("],[")],
            vec![Value::Real(2.5), Value::Blob(vec![0])],
        ];
        for _ in 0..2 {
            let rows: Vec<_> = first.rows().map(Result::unwrap).collect();
            assert_eq!(rows, want);
        }
        assert_eq!(first.meta.changes, 3);
        assert_eq!(first.bookmark.as_deref(), Some("here"));
        assert_eq!((second.rows().count(), third.rows().count()), (0, 0));
    }

    #[test]
    fn row_that_does_not_fit_ends_the_rows() {
        let text = r#"{"result":[{"results":{"columns":["a"],"rows":[[1],[1,2],[3]]}}]}"#;
        let results = UnreadResult::all(&Bytes::from_static(text.as_bytes()), None).unwrap();
        let rows: Vec<_> = results[0].rows().collect();
        assert_eq!(rows.len(), 2);
        let error = rows[1].as_ref().unwrap_err().to_string();
        assert!(error.contains("2 values, expected 1"), "{error}");
        let odd = Bytes::from_static(br#"{"result":[{"results":{"columns":[],"rows":7}}]}"#);
        assert!(UnreadResult::all(&odd, None).is_err());
    }
}
