//! The table of one history, and the SQL that clients run on it.

/// The number of rows that each read returns.
const NEWEST: u32 = 8;

/// The SQL for one epoch's table. Each epoch has its own table, so that a late write cannot land in the next epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Table {
    pub(super) name: String,
    pub(crate) create: String,
    pub(crate) drop: String,
    /// Inserts one value, and returns its row number.
    pub(super) insert: String,
    /// The newest rows, newest first.
    pub(super) newest: String,
    /// All rows, oldest first.
    pub(super) all: String,
}

impl Table {
    /// The table of `epoch`, which counts from 0.
    pub(crate) fn of(epoch: u32) -> Self {
        let name = match epoch {
            0 => "entries".to_owned(),
            later => format!("entries_{later}"),
        };
        Self {
            create: format!(
                "CREATE TABLE IF NOT EXISTS {name} (place INTEGER PRIMARY KEY, value INTEGER NOT NULL)"
            ),
            drop: format!("DROP TABLE IF EXISTS {name}"),
            insert: format!("INSERT INTO {name} (value) VALUES (?) RETURNING place"),
            newest: format!("SELECT place, value FROM {name} ORDER BY place DESC LIMIT {NEWEST}"),
            all: format!("SELECT place, value FROM {name} ORDER BY place"),
            name,
        }
    }
}
