//! Lists every PRAGMA of libSQL, and whether SQLite or the engine handles it.
//!
//! Clients share connections, and must not change how the node writes its files. So they can set only `application_id` and
//! `user_version` directly. Other assignments are refused, or compiled as no-ops and emulated per client (`sql/client_state.rs`).

use std::ffi::CStr;

use tidemark_protocol::Rules;
use tidemark_protocol::connection_state::{
    DEFER_FOREIGN_KEYS, FOREIGN_KEYS, QUERY_ONLY, integer, is_on,
};

use super::{Policy, Refusal, Verdict, among};

/// The table that lists the attached databases.
pub(super) const DATABASES: &str = "pragma_database_list";

pub(crate) const CASE_SENSITIVE_LIKE: &str = "case_sensitive_like";

/// The name of our own PRAGMA, which is a setting of the database.
pub(crate) const DOUBLE_QUOTED_STRINGS: &str = "double_quoted_strings";

const TABLE_RIGHTS: &str = "table_rights";

/// How a PRAGMA is handled.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Pragma {
    /// Describes the database, whatever its argument. SQLite runs it.
    Inspect,
    /// A number in the file's header, which is content like any other. SQLite reads and sets it.
    Header,
    /// A value that clients can read. Setting it does nothing, as in any non-empty database.
    Fixed,
    /// A value that clients can read. Setting it is refused with this reason.
    Guarded(&'static str),
    /// Always refused, with this reason.
    Refused(&'static str),
    /// Our own `check_drops`, which works only in scripts (`sql/drop_check.rs`). It returns a row to show that it is supported.
    CheckDrops,
    /// Our own `check_double_quotes`, with which a script says that it is a migration (`sql/double_quotes.rs`).
    CheckDoubleQuotes,
    /// Our own `ignore_size_limit`, which marks an administrator's transaction as a migration (`sql/purpose.rs`).
    IgnoreSizeLimit,
    /// Our own `table_rights`, which lists what a token that is limited to tables may do (`sql/table_rights.rs`).
    TableRights,
    /// A setting of the client's connection.
    Setting(&'static Setting),
    /// Has no effect, and returns the result of this query.
    Constant(&'static CStr),
    /// `data_version`, which SQLite counts for each connection.
    DataVersion,
    /// [`DOUBLE_QUOTED_STRINGS`], which SQLite does not know.
    DoubleQuotes,
    /// Has no effect and returns no rows, like an unknown PRAGMA in SQLite.
    NoOp,
}

/// A PRAGMA that a client sets for its connection.
#[derive(Debug)]
pub(crate) struct Setting {
    pub(crate) name: &'static str,
    pub(crate) default: i64,
    /// Whether the setting changes what statements do, and so is passed to SQLite. Tuning settings are only stored.
    pub(crate) affects_sql: bool,
    /// Whether setting the PRAGMA returns the new value.
    pub(crate) echoes: bool,
    /// Parses a value as SQLite does. `None` leaves the setting unchanged.
    pub(crate) parse: fn(&str) -> Option<i64>,
}

impl Setting {
    const fn tuning(name: &'static str, default: i64, parse: fn(&str) -> Option<i64>) -> Self {
        Self {
            name,
            default,
            affects_sql: false,
            echoes: false,
            parse,
        }
    }

    const fn flag(name: &'static str, default: i64) -> Self {
        Self::tuning(name, default, |value| Some(is_on(value).into()))
    }

    const fn switch(mut self) -> Self {
        self.affects_sql = true;
        self
    }

    const fn echoing(mut self) -> Self {
        self.echoes = true;
        self
    }

    /// Returns the name of the PRAGMA's result column.
    pub(crate) fn column(&self) -> &'static str {
        match self.name {
            "busy_timeout" => "timeout",
            "default_cache_size" => "cache_size",
            name => name,
        }
    }

    /// A value as a literal of SQL.
    pub(crate) fn literal(&self, value: i64) -> String {
        match (self.name, value) {
            ("locking_mode", 0) => "'normal'".to_owned(),
            ("locking_mode", _) => "'exclusive'".to_owned(),
            ("secure_delete", 2) => "'fast'".to_owned(),
            _ => value.to_string(),
        }
    }
}

/// All connection settings, with the defaults of a new libSQL connection.
pub(crate) static SETTINGS: [Setting; 33] = [
    Setting::tuning("analysis_limit", 0, not_negative)
        .switch()
        .echoing(),
    Setting::flag("automatic_index", 1).switch(),
    Setting::flag(CASE_SENSITIVE_LIKE, 0).switch(),
    Setting::flag("cell_size_check", 0).switch(),
    Setting::flag("count_changes", 0).switch(),
    Setting::flag(DEFER_FOREIGN_KEYS, 0).switch(),
    Setting::flag("empty_result_callbacks", 0).switch(),
    Setting::flag(FOREIGN_KEYS, 1).switch(),
    Setting::flag("full_column_names", 0).switch(),
    Setting::flag("ignore_check_constraints", 0).switch(),
    Setting::flag("legacy_alter_table", 0).switch(),
    Setting::flag("read_uncommitted", 0).switch(),
    Setting::flag("recursive_triggers", 0).switch(),
    Setting::flag("reverse_unordered_selects", 0).switch(),
    Setting::tuning("secure_delete", 0, |value| {
        keyword_index(&["off", "on", "fast"], value).or(Some(is_on(value).into()))
    })
    .switch()
    .echoing(),
    Setting::flag("short_column_names", 1).switch(),
    Setting::flag("trusted_schema", 1).switch(),
    // The engine enforces `query_only` itself, because SQLite's flag is always on for readers.
    Setting::flag(QUERY_ONLY, 0),
    Setting::tuning("busy_timeout", 0, |value| Some(int32(value).max(0))).echoing(),
    Setting::tuning("cache_size", -2000, |value| Some(int32(value))),
    Setting::tuning("cache_spill", SPILL_PAGES, |value| match int32(value) {
        0 if !is_on(value) => Some(0),
        pages => Some(pages.max(SPILL_PAGES)),
    }),
    Setting::flag("checkpoint_fullfsync", 0),
    Setting::tuning("default_cache_size", -2000, |value| {
        Some(int32(value).abs())
    }),
    Setting::flag("fullfsync", 0),
    Setting::tuning("hard_heap_limit", 0, not_negative).echoing(),
    Setting::tuning("journal_size_limit", -1, |value| {
        Some(integer(value).max(-1))
    })
    .echoing(),
    Setting::tuning("locking_mode", 0, |value| {
        keyword_index(&["normal", "exclusive"], value)
    })
    .echoing(),
    Setting::tuning("mmap_size", 0, |value| {
        Some(integer(value).clamp(0, 0x7fff_0000))
    })
    .echoing(),
    Setting::tuning("soft_heap_limit", 0, not_negative).echoing(),
    Setting::tuning("synchronous", 2, |value| {
        let level = keyword_index(&["off", "normal", "full", "extra"], value);
        let number = value.parse().ok().filter(|level| (0..7).contains(level));
        let is_off = among(&["no", "false"], value);
        level.or(number).or(Some((!is_off).into()))
    }),
    Setting::tuning("temp_store", 0, |value| {
        let number = value.parse().ok().filter(|place| (0..3).contains(place));
        keyword_index(&["default", "file", "memory"], value)
            .or(number)
            .or(Some(0))
    }),
    Setting::tuning("threads", 0, |value| Some(not_negative(value)?.min(8))).echoing(),
    Setting::tuning("wal_autocheckpoint", 1000, |value| {
        Some(int32(value).max(0))
    })
    .echoing(),
];

/// The pages of libSQL's default cache, below which it does not spill.
const SPILL_PAGES: i64 = 483;

fn not_negative(value: &str) -> Option<i64> {
    value.parse().ok().filter(|number| *number >= 0)
}

/// Parses a 32-bit integer. As in SQLite, a value out of range gives 0.
fn int32(value: &str) -> i64 {
    i32::try_from(integer(value)).map_or(0, i64::from)
}

/// Returns the index of `value` in `words`, ignoring case.
fn keyword_index(words: &[&str], value: &str) -> Option<i64> {
    let mut numbered = (0..).zip(words);
    let found = numbered.find(|(_, word)| value.eq_ignore_ascii_case(word));
    found.map(|(number, _)| number)
}

/// PRAGMAs that inspect the database, and that D1 allows with any argument.
const INSPECT_IN_D1: [&str; 11] = [
    "foreign_key_check",
    "foreign_key_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "optimize",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
];

/// PRAGMAs that stay readable under D1's limits, for tools and modules. SQLAlchemy reads `read_uncommitted` on connect.
const READ_IN_D1: [&str; 14] = [
    "application_id",
    "auto_vacuum",
    "collation_list",
    "compile_options",
    "data_version",
    "encoding",
    "freelist_count",
    "function_list",
    "module_list",
    "page_count",
    "page_size",
    "read_uncommitted",
    "schema_version",
    "user_version",
];

/// The PRAGMAs that D1 lets a request set, to one of `BOOLEANS`.
const SET_IN_D1: [&str; 7] = [
    CASE_SENSITIVE_LIKE,
    DEFER_FOREIGN_KEYS,
    FOREIGN_KEYS,
    "ignore_check_constraints",
    "legacy_alter_table",
    "recursive_triggers",
    "reverse_unordered_selects",
];
const BOOLEANS: [&str; 8] = ["0", "1", "false", "no", "off", "on", "true", "yes"];

/// Returns how the named PRAGMA is handled.
pub(crate) fn find(name: &str) -> Pragma {
    let name = name.to_ascii_lowercase();
    match name.as_str() {
        name if INSPECT_IN_D1.contains(&name) => Pragma::Inspect,
        "collation_list" | "compile_options" | "freelist_count" | "function_list"
        | "module_list" | "page_count" | "pragma_list" => Pragma::Inspect,
        "application_id" | "user_version" => Pragma::Header,
        "auto_vacuum" | "encoding" | "page_size" => Pragma::Fixed,
        "check_drops" => Pragma::CheckDrops,
        "check_double_quotes" => Pragma::CheckDoubleQuotes,
        "ignore_size_limit" => Pragma::IgnoreSizeLimit,
        TABLE_RIGHTS => Pragma::TableRights,
        "max_page_count" => Pragma::Guarded(
            "the bound would hold for every client of the database; watch its size with PRAGMA page_count",
        ),
        "schema_version" => Pragma::Guarded(
            "SQLite counts the changes of the schema in it; keep your own number in user_version",
        ),
        "writable_schema" => Pragma::Guarded(
            "a wrong row in sqlite_schema would damage every copy; use ALTER TABLE, or import the dump as a file",
        ),
        "data_store_directory" | "temp_store_directory" => {
            Pragma::Refused("the node decides where its files lie; leave it out")
        }
        "database_list" => Pragma::Constant(c"SELECT 0 AS seq, 'main' AS name, '' AS file"),
        "journal_mode" => Pragma::Constant(c"SELECT 'wal' AS journal_mode"),
        "wal_checkpoint" => Pragma::Constant(c"SELECT 0 AS busy, 0 AS log, 0 AS checkpointed"),
        "data_version" => Pragma::DataVersion,
        DOUBLE_QUOTED_STRINGS => Pragma::DoubleQuotes,
        name => {
            let setting = SETTINGS.iter().find(|setting| setting.name == name);
            setting.map_or(Pragma::NoOp, Pragma::Setting)
        }
    }
}

/// Authorizes a PRAGMA. Unless `is_statement`, it comes from FTS5, R*Tree, or a table such as `pragma_table_info`.
pub(super) fn check_action(
    name: &str,
    value: Option<&str>,
    policy: Policy,
    is_statement: bool,
) -> Result<Verdict, Refusal> {
    let is_file = policy.rules == Rules::Script;
    if policy.as_d1
        && !is_file
        && !is_in_d1(name, value)
        && !among(&[DOUBLE_QUOTED_STRINGS, TABLE_RIGHTS], name)
    {
        return Err(Refusal::NotInD1(format!("this PRAGMA {name}")));
    }
    let refused = |why| {
        let name = name.to_owned();
        Err(Refusal::Pragma { name, why })
    };
    match (find(name), value) {
        (Pragma::Inspect | Pragma::Header, _) | (Pragma::Fixed | Pragma::Guarded(_), None) => {
            Ok(Verdict::Allow)
        }
        (Pragma::Setting(setting), None) if setting.affects_sql => Ok(Verdict::Allow),
        (Pragma::CheckDrops | Pragma::IgnoreSizeLimit | Pragma::TableRights, _) => {
            Ok(Verdict::Ignore)
        }
        // Dumps enable `writable_schema` for their virtual tables, which `owner/script.rs` creates in another way.
        (Pragma::Guarded(_), Some(value))
            if name.eq_ignore_ascii_case("writable_schema") && (is_file || !is_on(value)) =>
        {
            Ok(Verdict::Ignore)
        }
        (Pragma::Guarded(why) | Pragma::Refused(why), _) => refused(why),
        (Pragma::DoubleQuotes, Some(value)) if !among(&BOOLEANS, value) => {
            refused("its value is neither ON nor OFF; set it to ON to allow double-quoted strings")
        }
        (Pragma::Fixed | Pragma::DoubleQuotes | Pragma::CheckDoubleQuotes | Pragma::NoOp, _) => {
            Ok(Verdict::Ignore)
        }
        (Pragma::Setting(_) | Pragma::Constant(_) | Pragma::DataVersion, _) if is_statement => {
            Ok(Verdict::Ignore)
        }
        (Pragma::DataVersion, _) => Ok(Verdict::Allow),
        (Pragma::Constant(_), None) if among(&["database_list", "journal_mode"], name) => {
            Ok(Verdict::Allow)
        }
        (Pragma::Setting(_) | Pragma::Constant(_), _) => refused(
            "as a table it would show the node's value and not yours; send it as a statement of its own",
        ),
    }
}

fn is_in_d1(name: &str, value: Option<&str>) -> bool {
    among(&INSPECT_IN_D1, name)
        || match value {
            None => among(&READ_IN_D1, name) || among(&SET_IN_D1, name),
            Some(value) => among(&SET_IN_D1, name) && among(&BOOLEANS, value),
        }
}
