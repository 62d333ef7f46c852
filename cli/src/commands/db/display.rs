//! Shows databases and the preview of a restore, for `tidemark db` and the shell.

use indicatif::HumanBytes;
use tidemark_client::{
    Bookmark, DatabaseAccess, DatabaseInfo, ReplicationMode, RestoreChanges, SchemaChange,
};

use crate::commands::sizes;
use crate::moment::{local, short};
use crate::output::{blank_table, counted, render_table};
use crate::terminal::escape;

pub(super) const NO_DATABASE: &str =
    "there is no database yet: `tidemark db create NAME` makes one";

pub(super) fn list_text(databases: &[DatabaseInfo], deleted: bool) -> String {
    let (when, none) = match deleted {
        true => ("deleted", "no deleted database is kept"),
        false => ("created", NO_DATABASE),
    };
    if databases.is_empty() {
        return none.to_owned();
    }
    let mut table = blank_table();
    // These columns are shown only if a database has a value for them.
    type Column = (&'static str, fn(&DatabaseInfo) -> Option<String>);
    let optional: [Column; 3] = [
        ("region", place),
        ("size", sizes::text),
        ("suspended", suspension),
    ];
    let is_shown = |(_, value): &Column| databases.iter().any(|it| value(it).is_some());
    let optional = Vec::from_iter(optional.into_iter().filter(is_shown));
    let titles = optional.iter().map(|(title, _)| *title);
    table.set_header(["name", "uuid", when].into_iter().chain(titles));
    for database in databases {
        let time = database.deleted_at.as_ref().unwrap_or(&database.created_at);
        let row = [escape(&database.name), escape(&database.uuid), local(time)];
        let values = optional
            .iter()
            .map(|(_, value)| value(database).unwrap_or_default());
        table.add_row(row.into_iter().chain(values));
    }
    render_table(table).to_string()
}

fn suspension(database: &DatabaseInfo) -> Option<String> {
    match database.access? {
        DatabaseAccess::Full => None,
        DatabaseAccess::Read => Some("read only".to_owned()),
        DatabaseAccess::None => Some("no access".to_owned()),
    }
}

/// Names the region and the cell of a database, in a cluster of several cells.
pub(super) fn place(info: &DatabaseInfo) -> Option<String> {
    let region = escape(info.running_in_region.as_ref()?);
    Some(format!("{region} (cell {})", info.cell?))
}

pub(super) fn info_text(info: &DatabaseInfo, bookmark: Bookmark, backup: Option<bool>) -> String {
    let backup = backup.map(|backup| match backup {
        true => "yes".to_owned(),
        false => "no: its cell has none".to_owned(),
    });
    let replicated = info.read_replication.as_ref().map(|it| match it.mode {
        ReplicationMode::Auto => "yes".to_owned(),
        ReplicationMode::Disabled => "no".to_owned(),
    });
    let facts = [
        ("name", Some(info.name.clone())),
        ("uuid", Some(info.uuid.clone())),
        ("created", Some(local(&info.created_at))),
        ("size", info.file_size.map(|it| HumanBytes(it).to_string())),
        (
            "size limit",
            info.size_limit.map(|it| HumanBytes(it).to_string()),
        ),
        ("in use", info.used_size.and(sizes::text(info))),
        (
            "protected",
            info.delete_protection.then(|| "from deletion".to_owned()),
        ),
        (
            "drops",
            (!info.drop_protection).then(|| "may cost rows of other tables".to_owned()),
        ),
        ("access", info.access.map(|it| it.name().to_owned())),
        ("reads", info.reads.map(|it| it.name().to_owned())),
        ("tables", info.num_tables.map(|it| it.to_string())),
        (
            "leader in",
            place(info).or_else(|| info.running_in_region.clone()),
        ),
        ("on replicas", replicated),
        ("backup", backup),
        ("jurisdiction", info.jurisdiction.clone()),
        (
            "bookmark",
            Some(format!("{bookmark} ({})", short(bookmark))),
        ),
    ];
    let lines = facts
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name:13}{}", value?)));
    Vec::from_iter(lines).join("\n")
}

/// Describes the definition of a virtual table that differs in nothing else.
pub(crate) const INDEX_DIFFERS: &str = "same, but its index differs";

/// Formats the numbers of a table's rows that differ.
pub(crate) fn row_cells(counts: [Option<u64>; 3]) -> [String; 3] {
    counts.map(|count| match count {
        None => "unknown".to_owned(),
        Some(0) => String::new(),
        Some(count) => counted(count, "row"),
    })
}

/// Formats the changes that a restore would make.
pub(crate) fn preview_text(changes: &RestoreChanges) -> String {
    if changes.differences.is_empty() {
        return "a restore would change nothing in the schema or the rows".to_owned();
    }
    let mut table = blank_table();
    table.set_header([
        "",
        "name",
        "definition",
        "deletes",
        "brings back",
        "changes",
    ]);
    for difference in &changes.differences {
        let counts = changes.known_counts(difference);
        let definition = match difference.schema {
            SchemaChange::Same if counts == [Some(0); 3] => INDEX_DIFFERS,
            SchemaChange::Same => "",
            SchemaChange::Changed => "as it was",
            SchemaChange::OnlyNow => "goes",
            SchemaChange::OnlyThen => "comes back",
        };
        let names = [&difference.kind, &difference.name, definition].map(escape);
        table.add_row(names.into_iter().chain(row_cells(counts)));
    }
    render_table(table).to_string()
}
