//! Functions that statements may call.
//!
//! This is an allowlist, so clients get no new function of SQLite or libSQL until it has been reviewed. Beyond D1's list, it allows
//! `json_pretty`, `json_error_position`, `soundex`, vectors, and the functions that report SQLite's version.
//!
//! SQLite passes the registered lower-case name, however the SQL spells it.

use crate::ffi::is_sqlean_function;

/// The function by which libSQL runs `ALTER COLUMN`.
pub(super) const ALTER_COLUMN: &str = "libsql_alter_column";

/// Sorted, for binary search.
const PERMITTED: [&str; 164] = [
    "->",
    "->>",
    "abs",
    "acos",
    "acosh",
    "asin",
    "asinh",
    "atan",
    "atan2",
    "atanh",
    "avg",
    "bm25",
    "ceil",
    "ceiling",
    "changes",
    "char",
    "coalesce",
    "concat",
    "concat_ws",
    "cos",
    "cosh",
    "count",
    "cume_dist",
    "current_date",
    "current_time",
    "current_timestamp",
    "date",
    "datetime",
    "degrees",
    "dense_rank",
    "exp",
    "first_value",
    "floor",
    "format",
    "fts5",
    "fts5_get_locale",
    "fts5_locale",
    "fts5_source_id",
    "glob",
    "group_concat",
    "hex",
    "highlight",
    "ifnull",
    "iif",
    "instr",
    "json",
    "json_array",
    "json_array_length",
    "json_each",
    "json_error_position",
    "json_extract",
    "json_group_array",
    "json_group_object",
    "json_insert",
    "json_object",
    "json_patch",
    "json_pretty",
    "json_quote",
    "json_remove",
    "json_replace",
    "json_set",
    "json_tree",
    "json_type",
    "json_valid",
    "jsonb",
    "jsonb_array",
    "jsonb_extract",
    "jsonb_group_array",
    "jsonb_group_object",
    "jsonb_insert",
    "jsonb_object",
    "jsonb_patch",
    "jsonb_remove",
    "jsonb_replace",
    "jsonb_set",
    "julianday",
    "lag",
    "last_insert_rowid",
    "last_value",
    "lead",
    "length",
    ALTER_COLUMN,
    "libsql_vector_idx",
    "like",
    "likelihood",
    "likely",
    "ln",
    "log",
    "log10",
    "log2",
    "lower",
    "ltrim",
    "match",
    "max",
    "min",
    "mod",
    "nth_value",
    "ntile",
    "nullif",
    "octet_length",
    "percent_rank",
    "pi",
    "pow",
    "power",
    "printf",
    "quote",
    "radians",
    "random",
    "randomblob",
    "rank",
    "replace",
    "round",
    "row_number",
    "rtreecheck",
    "rtreedepth",
    "rtreenode",
    "rtrim",
    "sign",
    "sin",
    "sinh",
    "snippet",
    "soundex",
    "sqlite_compileoption_get",
    "sqlite_compileoption_used",
    "sqlite_drop_column",
    "sqlite_rename_column",
    "sqlite_rename_quotefix",
    "sqlite_rename_table",
    "sqlite_rename_test",
    "sqlite_source_id",
    "sqlite_version",
    "sqrt",
    "strftime",
    "string_agg",
    "substr",
    "substring",
    "subtype",
    "sum",
    "tan",
    "tanh",
    "time",
    "timediff",
    "total",
    "total_changes",
    "trim",
    "trunc",
    "typeof",
    "unhex",
    "unicode",
    "unistr",
    "unixepoch",
    "unlikely",
    "upper",
    "vector",
    "vector16",
    "vector1bit",
    "vector32",
    "vector64",
    "vector8",
    "vector_distance_cos",
    "vector_distance_l2",
    "vector_extract",
    "vectorb16",
    "zeroblob",
];

/// Functions that sqld adds to libSQL, and that D1 lacks. Sorted, for binary search.
const SQLD_FUNCTIONS: [&str; 11] = [
    "gen_random_uuid",
    "regexp",
    "regexp_capture",
    "regexp_like",
    "regexp_replace",
    "regexp_substr",
    "uuid4",
    "uuid7",
    "uuid7_timestamp_ms",
    "uuid_blob",
    "uuid_str",
];

pub(super) fn is_permitted(name: &str) -> bool {
    PERMITTED.binary_search(&name).is_ok() || is_sqld_function(name)
}

/// Whether sqld or Turso adds this function to libSQL. D1's limits refuse such a function.
pub(crate) fn is_sqld_function(name: &str) -> bool {
    SQLD_FUNCTIONS.binary_search(&name).is_ok() || is_sqlean_function(name)
}

/// Returns `name` if it is an FTS5 function whose first argument is the table. That argument evaluates to a cursor number, and a
/// number chosen by the client could name an exhausted cursor (CVE-2026-152923).
pub(super) fn fts5_auxiliary(name: &str) -> Option<&'static str> {
    let functions = ["bm25", "fts5_get_locale", "highlight", "snippet"];
    functions.into_iter().find(|known| *known == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_in_order() {
        assert!(PERMITTED.is_sorted());
        assert!(SQLD_FUNCTIONS.is_sorted());
    }

    #[test]
    fn what_deals_in_addresses_or_code_is_not_permitted() {
        for name in ["fts3_tokenizer", "load_extension", "sqlite_log"] {
            assert!(!is_permitted(name), "{name}");
        }
    }
}
