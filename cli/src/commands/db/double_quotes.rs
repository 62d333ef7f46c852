//! `tidemark db double-quotes` shows or changes a database's `PRAGMA double_quoted_strings`.

use serde_json::json;
use tidemark_client::Value;

use super::{Databases, OptionalDatabase, find_database};
use crate::progress::with_spinner;

const PRAGMA: &str = "PRAGMA double_quoted_strings";

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    #[command(flatten)]
    database: OptionalDatabase,
    /// Fail a statement with a double-quoted word that names no column, as a new database does
    #[arg(long, conflicts_with = "allow")]
    refuse: bool,
    /// Take such a word for a string, except in `migrations apply`
    #[arg(long)]
    allow: bool,
}

impl Databases {
    pub(super) async fn double_quotes(&self, args: Args) -> anyhow::Result<()> {
        let info = find_database(&self.client, args.database.name()).await?;
        let sql = match args.refuse || args.allow {
            true => format!("{PRAGMA} = {}; {PRAGMA}", args.allow),
            false => PRAGMA.to_owned(),
        };
        let batch = self.client.database(&info.uuid).exec(sql).linearizable();
        let answers = with_spinner("asking the leader", batch.into_future()).await?;
        let row = answers
            .results
            .last()
            .and_then(|result| result.rows.first());
        let name = &info.name;
        let allows = row.is_some_and(|it| it[..] == [Value::Integer(1)]);
        let verb = if allows { "allows" } else { "refuses" };
        self.print(
            &json!({ "database": name, "double_quoted_strings": allows }),
            format!("{name} {verb} double-quoted strings"),
        )
    }
}
