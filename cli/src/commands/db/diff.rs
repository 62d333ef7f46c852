//! `tidemark db diff` shows what differs between two states: definitions, numbers of rows, and on request the rows.

use tidemark_client::{CompareQuery, Moment, ObjectDifference, RowDifference};

use super::{Databases, INDEX_DIFFERS, OptionalDatabase, find_database, row_cells};
use crate::moment::{self, short};
use crate::output::{blank_table, counted, render_table};
use crate::progress::with_spinner;
use crate::terminal::{escape, escape_line};

#[derive(clap::Args, Debug)]
#[group(skip)]
pub(super) struct Args {
    #[command(flatten)]
    database: OptionalDatabase,
    /// First state: '5m ago', '2026-12-26 09:46', a bookmark or its short form [default: the present state of a branch's parent]
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    from: Option<Moment>,
    /// Take the first state from this database of the same cell
    #[arg(long, value_name = "DATABASE")]
    from_database: Option<String>,
    /// Second state [default: now]
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    to: Option<Moment>,
    /// Compare only this table
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// List so many inserted, updated and deleted rows of each table, at most 1000
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    rows: usize,
}

impl Databases {
    pub(super) async fn diff(&self, args: Args) -> anyhow::Result<()> {
        let info = find_database(&self.client, args.database.name()).await?;
        let query = CompareQuery {
            from_database: args.from_database,
            from: args.from,
            to: args.to,
            table: args.table,
            rows: args.rows,
        };
        let found =
            with_spinner("comparing", self.client.compare_states(&info.uuid, &query)).await?;
        let (from, to) = (short(found.from_bookmark), short(found.to_bookmark));
        let mut parts = vec![format!(
            "from {} at {from} to {} at {to}",
            found.from_database, info.name
        )];
        parts.push(match (&*found.differences, &query.table) {
            ([], None) => "nothing differs in the schema or the rows".to_owned(),
            ([], Some(table)) => format!(
                "{} does not differ, or neither state has it",
                escape_line(table)
            ),
            (differences, _) => counts_text(differences),
        });
        parts.extend(
            found
                .differences
                .iter()
                .filter_map(|it| details_text(it, query.rows > 0)),
        );
        self.print(&found, parts.join("\n"))
    }
}

fn counts_text(differences: &[ObjectDifference]) -> String {
    let mut table = blank_table();
    table.set_header([
        "type",
        "name",
        "definition",
        "inserted",
        "updated",
        "deleted",
    ]);
    for it in differences {
        let definition = match it.differs_only_in_index() {
            true => INDEX_DIFFERS.to_owned(),
            false => it.schema.map(|it| it.to_string()).unwrap_or_default(),
        };
        let rows = row_cells(it.known_counts());
        table.add_row(
            [&it.kind, &it.name, &definition]
                .map(|it| escape(it))
                .into_iter()
                .chain(rows),
        );
    }
    render_table(table).to_string()
}

/// Shows an object's definitions and listed rows, if it has any.
fn details_text(difference: &ObjectDifference, lists_rows: bool) -> Option<String> {
    let mut lines = Vec::new();
    for (sign, sql) in [('-', &difference.sql_before), ('+', &difference.sql_after)] {
        let sql = sql.iter().flat_map(|sql| sql.lines());
        lines.extend(sql.map(|line| format!("{sign} {}", line.replace('\t', "    "))));
    }
    lines.extend(difference.rows.iter().map(row_text));
    let unlisted = difference
        .counts
        .total()
        .saturating_sub(difference.rows.len() as u64);
    if lists_rows && unlisted > 0 {
        lines.push(format!("  and {} not listed", counted(unlisted, "row")));
    }
    if difference.counts.uncounted_updates {
        lines.push("  it is not certain which column became which, so only columns of the same name were compared".to_owned());
    }
    let title = format!("{} {}", difference.kind, difference.name);
    let all = Vec::from_iter([&title].into_iter().chain(&lines).map(|it| escape_line(it)));
    (!lines.is_empty()).then(|| format!("\n{}", all.join("\n")))
}

pub(super) fn row_text(RowDifference { key, before, after }: &RowDifference) -> String {
    let assignment = |(column, value): &(String, String)| format!("{column} = {value}");
    let (sign, values) = match (before, after) {
        (Some(before), Some(after)) => {
            let pairs = before.iter().zip(after);
            let changes = pairs.map(|(old, new)| match old.0 == new.0 {
                true => format!("{} → {}", assignment(old), new.1),
                false => format!("{} → {}", assignment(old), assignment(new)),
            });
            ('~', Vec::from_iter(changes))
        }
        (Some(before), None) => ('-', Vec::from_iter(before.iter().map(assignment))),
        (None, after) => ('+', Vec::from_iter(after.iter().flatten().map(assignment))),
    };
    format!("{sign} {key}: {}", values.join(", "))
}
