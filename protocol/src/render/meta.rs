//! Writes the `meta` of each statement's result.

use super::{ServedBy, StatementStatistics, json};
use crate::integers::SAFE_MAX;

/// The most double-quoted strings that one `meta` lists.
const STRINGS_MAX: usize = 10;

/// Writes `"success"` and `"meta"`.
#[derive(Debug)]
pub(super) struct Meta {
    /// The pre-rendered JSON from the end of `results` up to the first number. It is the same for every statement.
    head: Vec<u8>,
    /// Whether the reader makes a double of every number.
    is_for_doubles: bool,
    /// The double-quoted words that SQLite took for strings.
    strings: Vec<String>,
}

impl Meta {
    pub(super) fn new(served_by: &ServedBy, is_for_doubles: bool) -> Self {
        let mut head = Vec::with_capacity(160);
        head.extend_from_slice(br#","success":true,"meta":{"served_by":"tidemark""#);
        head.extend_from_slice(br#","served_by_region":"#);
        json::string(&mut head, &served_by.region);
        head.extend_from_slice(br#","served_by_primary":"#);
        json::boolean(&mut head, served_by.primary);
        head.extend_from_slice(br#","timings":{"sql_duration_ms":"#);
        let strings = Vec::new();
        Self {
            head,
            is_for_doubles,
            strings,
        }
    }

    pub(super) fn add_string(&mut self, word: &str) {
        if self.strings.len() < STRINGS_MAX && self.strings.iter().all(|known| known != word) {
            self.strings.push(word.to_owned());
        }
    }

    pub(super) fn clear_strings(&mut self) {
        self.strings.clear();
    }

    /// Writes the fields that follow the value of `results` in a statement's object.
    pub(super) fn write(&self, out: &mut Vec<u8>, statistics: &StatementStatistics) {
        let StatementStatistics {
            duration,
            changes,
            last_row_id,
            changed_db,
            size_after,
            rows_read,
            rows_written,
            affected: _,
            inserted: _,
        } = *statistics;
        out.extend_from_slice(&self.head);
        let begins = out.len();
        json::milliseconds(out, duration);
        let digits = begins..out.len();
        out.extend_from_slice(br#"},"duration":"#);
        out.extend_from_within(digits);
        out.extend_from_slice(br#","changes":"#);
        json::integer(out, changes);
        out.extend_from_slice(br#","last_row_id":"#);
        if self.is_for_doubles && last_row_id.unsigned_abs() > SAFE_MAX {
            // An error would rule out every insert of such a rowid.
            json::string(out, &last_row_id.to_string());
        } else {
            json::integer(out, last_row_id);
        }
        out.extend_from_slice(br#","changed_db":"#);
        json::boolean(out, changed_db);
        out.extend_from_slice(br#","size_after":"#);
        json::integer(out, size_after);
        out.extend_from_slice(br#","rows_read":"#);
        json::integer(out, rows_read);
        out.extend_from_slice(br#","rows_written":"#);
        json::integer(out, rows_written);
        if let Some((first, others)) = self.strings.split_first() {
            out.extend_from_slice(br#","double_quoted_strings":["#);
            json::string(out, first);
            for word in others {
                out.push(b',');
                json::string(out, word);
            }
            out.push(b']');
        }
        out.extend_from_slice(br#","total_attempts":1}"#);
    }
}
