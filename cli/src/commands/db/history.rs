//! `tidemark db history` finds transactions, and shows what each did.

use tidemark_client::{
    ChangeKind, ChangedTable, Client, FoundTransaction, HistoryGap, HistorySearch, Moment,
    SearchResult,
};

use super::{Databases, OptionalDatabase, find_database};
use crate::moment::{self, local, short};
use crate::output::{blank_table, counted, render_table};
use crate::progress::with_spinner;
use crate::terminal::{escape_line, note};

/// A transaction shows at most this many changes of the schema, and as many tables.
const LINES_MAX: usize = 8;
/// The most transactions of a search for one table whose other tables are looked up, each by a request.
const LOOKED_UP_MAX: usize = 20;

#[derive(clap::Args, Debug)]
#[group(skip)]
pub(super) struct Args {
    #[command(flatten)]
    database: OptionalDatabase,
    /// Only transactions that changed this table
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// Only transactions of this kind: insert, update, delete or schema
    #[arg(long)]
    kind: Option<ChangeKind>,
    /// The same as --kind schema: only transactions that created, altered or dropped something
    #[arg(long, conflicts_with = "kind")]
    schema: bool,
    /// Only transactions that changed at least so many rows of one table
    #[arg(long, value_name = "COUNT")]
    min_rows: Option<u64>,
    /// Go back from here: '5m ago', '2026-12-26 09:46', a bookmark or its short form [default: now]
    #[arg(long, alias = "at", value_name = "MOMENT", value_parser = moment::parse)]
    until: Option<Moment>,
    /// Number of transactions, at most 1000
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = HistorySearch::default().limit)]
    limit: usize,
    /// Stop after looking at so many transactions
    #[arg(long, value_name = "COUNT", default_value_t = HistorySearch::default().search)]
    search: usize,
}

impl Databases {
    pub(super) async fn history(&self, args: Args) -> anyhow::Result<()> {
        let info = find_database(&self.client, args.database.name()).await?;
        let search = HistorySearch {
            until: args.until,
            table: args.table,
            kind: args.kind.or(args.schema.then_some(ChangeKind::Schema)),
            min_rows: args.min_rows.unwrap_or(0),
            limit: args.limit,
            search: args.search,
        };
        let found = self.client.search_history(&info.uuid, &search);
        let found = with_spinner("reading the history", found).await?;
        let transactions = &found.transactions;
        self.print(transactions, history_text(&found, &search))?;
        if transactions.is_empty() && lacks_table(&self.client, &info.uuid, &search).await {
            note!(
                "{} has no table of that name now; check its spelling",
                info.name
            );
        }
        for line in other_tables(&self.client, &info.uuid, &found, &search).await {
            note!("{line}");
        }
        if let Some(gaps) = gaps_text(&found.gaps) {
            note!("{gaps}");
        }
        if !self.json && !transactions.is_empty() {
            let line = |words: &[&str]| self.nodes.command_line(words);
            let diff = line(&[
                "db", "diff", &info.name, "--from", "BEFORE", "--to", "AFTER", "--rows", "10",
            ]);
            note!("to see a transaction's rows: {diff}");
            note!(
                "to undo it alone: {}",
                line(&["db", "revert", &info.name, "AFTER"])
            );
            note!(
                "to undo it and all later ones: {}",
                line(&["db", "restore", &info.name, "--to", "BEFORE"])
            );
        }
        if transactions.is_empty()
            && found.next.is_none()
            && search.kind != Some(ChangeKind::Schema)
        {
            match &found.searched_back_to {
                Some(time) => note!("the history of {} begins at {}", info.name, local(time)),
                None => note!(
                    "the history has no transaction of {} that could be searched",
                    info.name
                ),
            }
        }
        // A search that ended early says so even with --json, or the lack of a match would look final.
        if let (Some(next), Some(time)) = (found.next, &found.searched_back_to)
            && (!self.json || transactions.len() < search.limit)
        {
            let searched = counted(found.searched as u64, "transaction");
            note!(
                "looked at {searched}, back to {}; to look further back, add --until {next}",
                local(time)
            );
        }
        Ok(())
    }
}

/// Whether a search names a table that the database is known not to have at present.
pub(crate) async fn lacks_table(client: &Client, uuid: &str, search: &HistorySearch) -> bool {
    let Some(table) = &search.table else {
        return false;
    };
    let query = client
        .database(uuid)
        .prepare("SELECT 1 FROM sqlite_schema WHERE name = ? COLLATE NOCASE");
    matches!(query.bind(table.as_str()).first::<i64>().await, Ok(None))
}

/// Says what the transactions that a search for one table has found did to other tables.
pub(crate) async fn other_tables(
    client: &Client,
    uuid: &str,
    found: &SearchResult,
    search: &HistorySearch,
) -> Vec<String> {
    let (Some(table), mut lines) = (&search.table, Vec::new()) else {
        return Vec::new();
    };
    let mut is_complete = found.transactions.len() <= LOOKED_UP_MAX;
    for FoundTransaction { entry, .. } in found.transactions.iter().take(LOOKED_UP_MAX) {
        let one = HistorySearch {
            until: Some(Moment::Bookmark(entry.bookmark)),
            limit: 1,
            ..HistorySearch::default()
        };
        let whole = client.search_history(uuid, &one).await;
        let tables = whole
            .ok()
            .and_then(|it| it.transactions.into_iter().next()?.tables);
        is_complete &= tables.is_some();
        let others = tables
            .iter()
            .flatten()
            .filter(|it| !it.name.eq_ignore_ascii_case(table));
        let others = first_lines(others.map(rows_text)).join("; ");
        if !others.is_empty() {
            lines.push(format!(
                "{} also changed other tables: {others}",
                short(entry.bookmark)
            ));
        }
    }
    lines.extend((!is_complete).then(|| {
        "not all were checked for changes of other tables, which a list of all tables shows"
            .to_owned()
    }));
    lines
}

/// Names the transactions that a search could not examine, if there are any.
pub(crate) fn gaps_text(gaps: &[HistoryGap]) -> Option<String> {
    let ranges = gaps
        .iter()
        .map(|it| format!("from {} to {}", short(it.from), short(it.to)));
    let ranges = first_lines(ranges).join(", ");
    (!gaps.is_empty())
        .then(|| format!("the history lacks the transactions {ranges}, so they were not searched"))
}

pub(crate) fn history_text(found: &SearchResult, search: &HistorySearch) -> String {
    if found.transactions.is_empty() {
        return "no such transaction was found".to_owned();
    }
    let has_all = search.kind.is_none() && !search.filters_rows();
    let mut table = blank_table();
    table.set_header(["time", "transaction", "before", "after"]);
    for transaction in &found.transactions {
        let entry = &transaction.entry;
        let (before, after) = match entry.before_undelete {
            true => (entry.previous_bookmark.to_string(), String::new()),
            false => (
                short(entry.previous_bookmark).to_string(),
                short(entry.bookmark).to_string(),
            ),
        };
        table.add_row([
            local(&entry.time),
            summary(transaction, search),
            before,
            after,
        ]);
        if has_all && found.gaps.iter().any(|it| it.to == entry.previous_bookmark) {
            table.add_row(["", "(others are not kept)", "", ""]);
        }
    }
    render_table(table).to_string()
}

fn summary(
    FoundTransaction {
        entry,
        tables,
        abandoned,
    }: &FoundTransaction,
    search: &HistorySearch,
) -> String {
    let edits = entry.schema.iter();
    let mut lines = first_lines(edits.map(|it| format!("{} {} {}", it.change, it.kind, it.name)));
    lines.extend(first_lines(tables.iter().flatten().map(rows_text)));
    if tables.is_none() && search.kind != Some(ChangeKind::Schema) {
        let pages = counted(entry.pages.into(), "page");
        lines.push(format!("wrote {pages}; its rows were not counted"));
    } else if lines.is_empty() {
        lines.push("changed no row that you may read".to_owned());
    }
    lines.extend(abandoned.then(|| "(abandoned by a recovery)".to_owned()));
    lines.join("\n")
}

fn first_lines(mut all: impl Iterator<Item = String>) -> Vec<String> {
    let mut lines = Vec::from_iter(all.by_ref().take(LINES_MAX).map(|it| escape_line(&it)));
    let more = all.count();
    lines.extend((more > 0).then(|| format!("and {more} more")));
    lines
}

fn rows_text(ChangedTable { name, rows }: &ChangedTable) -> String {
    let Some(rows) = rows else {
        return format!("{name}: changed");
    };
    let counts = [
        ("inserted", rows.inserted),
        ("updated", rows.updated),
        ("deleted", rows.deleted),
    ];
    let counts = counts.iter().filter(|(_, count)| *count > 0);
    let counts = counts.map(|(verb, count)| format!("{verb} {}", counted(*count, "row")));
    let counts = counts.chain(
        rows.uncounted_updates
            .then(|| "updates of renamed or replaced columns not counted".to_owned()),
    );
    format!("{name}: {}", Vec::from_iter(counts).join(", "))
}
