//! Emulates SQLite's per-connection state (pragmas and change counters) for each client.
//!
//! All clients share a few real SQLite connections. So each request carries its client's state, which the engine applies before the
//! first statement and resets after the last. A request without state behaves as on a new connection.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The name of the setting that enforces foreign keys.
pub const FOREIGN_KEYS: &str = "foreign_keys";
/// The name of the only pragma that is reset when a transaction ends.
pub const DEFER_FOREIGN_KEYS: &str = "defer_foreign_keys";
/// The name of the setting that refuses a connection's writes.
pub const QUERY_ONLY: &str = "query_only";

/// The state of a client's connection. `Default` is that of a new one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConnectionState {
    /// The connection's change counters and last inserted rowid.
    pub counters: Counters,
    /// The PRAGMAs that differ from their defaults, by name. The engine ignores names that it does not know.
    pub settings: BTreeMap<String, i64>,
    /// The client's token, if an earlier `PRAGMA foreign_keys=OFF` under it may count for this connection. Answers leave it out.
    pub token: Option<TokenTag>,
}

/// A short hash that tells the tokens of one database apart. All nodes compute the same one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, derive_more::Display)]
#[display("{_0:08x}")]
pub struct TokenTag(pub u32);

/// The values of SQLite's functions of the same names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Counters {
    /// The rowid of the last row that was inserted.
    pub last_insert_rowid: i64,
    /// Rows that the last INSERT, UPDATE or DELETE changed itself.
    pub changes: i64,
    /// Rows that all statements changed, with triggers and foreign keys.
    pub total_changes: i64,
}

/// Reads the value of a PRAGMA that is on or off, as SQLite does: an unknown word means off.
pub fn is_on(value: &str) -> bool {
    if value.starts_with(|first: char| first.is_ascii_digit()) {
        // SQLite keeps the lowest byte.
        return integer(value) & 0xff != 0;
    }
    ["on", "yes", "true"]
        .iter()
        .any(|word| value.eq_ignore_ascii_case(word))
}

/// Reads the value of a PRAGMA that is a number, as SQLite does: the digits that it begins with, or 0.
pub fn integer(value: &str) -> i64 {
    if let Some(hex) = value.strip_prefix("0x").or(value.strip_prefix("0X")) {
        return i64::from_str_radix(hex, 16).unwrap_or(0);
    }
    let sign = usize::from(value.starts_with(['-', '+']));
    let digits = value[sign..].bytes().take_while(u8::is_ascii_digit).count();
    value[..sign + digits].parse().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_sqlite_reads_them() {
        for on in ["1", "2", "ON", "Yes", "true", "0x10", "1.5"] {
            assert!(is_on(on), "{on}");
        }
        for off in ["0", "off", "no", "FALSE", "maybe", "-1", "256", ""] {
            assert!(!is_on(off), "{off}");
        }
        for (text, number) in [("-2000", -2000), ("+7", 7), ("5s", 5), ("x", 0), ("-", 0)] {
            assert_eq!(integer(text), number, "{text}");
        }
    }
}
