//! `tidemark audit` prints the audit trail of one or more nodes: who did what, and what was refused.

use std::io::Write as _;

use serde::Serialize;
use tidemark_client::{AuditQuery, Moment};
use tidemark_gateway::AuditEntry;
use tidemark_host::SystemClock;
use tidemark_protocol::env::Clock as _;

use crate::access::{Nodes, TokenArgs, UrlArgs, explain, url_help};
use crate::output::{blank_table, render_table};
use crate::terminal;

/// What to show.
#[derive(clap::Args, Debug)]
#[command(mut_arg(
    "urls",
    url_help(
        "Base URL of a node; repeat it for more. Each knows what it did itself: changes are with the voter that led then"
    )
))]
pub(crate) struct Args {
    #[command(flatten)]
    urls: UrlArgs,

    #[command(flatten)]
    access: TokenArgs,

    /// Only what happened since this time: '2h ago' or 2h, '2026-12-26 09:46'
    #[arg(long, value_name = "TIME", value_parser = since_ms)]
    since: Option<u64>,

    /// Show only the entries about this database, by name or UUID
    #[arg(value_name = "DATABASE")]
    name: Option<String>,

    /// Name the database with a flag instead of by position
    #[arg(long, value_name = "DATABASE", conflicts_with = "name")]
    database: Option<String>,

    /// Lines at most, the newest ones; 1000 at most
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    limit: usize,

    /// Print JSON, one object a line
    #[arg(long)]
    json: bool,
}

/// An entry, and the node that recorded it.
#[derive(Serialize, Debug)]
struct Line<'a> {
    node: &'a str,
    #[serde(flatten)]
    entry: AuditEntry,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let query = AuditQuery {
        limit: args.limit,
        database: args.name.or(args.database),
        since_ms: args.since,
    };
    let Nodes { urls, access } = args.access.refresh_nodes(&args.urls).await?;
    let mut lines = Vec::new();
    for node in &urls {
        let client = access.node(node)?;
        let entries = client
            .audit_trail(&query)
            .await
            .map_err(|error| explain(&client, error))?;
        lines.extend(entries.into_iter().map(|entry| Line { node, entry }));
    }
    // Oldest entry first.
    lines.sort_by(|one, other| one.entry.time.cmp(&other.entry.time));
    lines.drain(..lines.len().saturating_sub(args.limit));
    let mut out = terminal::stdout();
    if args.json {
        for line in &lines {
            writeln!(out, "{}", serde_json::to_string(line)?)?;
        }
    } else {
        writeln!(out, "{}", table(lines, urls.len() > 1))?;
    }
    Ok(())
}

fn since_ms(text: &str) -> anyhow::Result<u64> {
    let ago = humantime::parse_duration(text).map(Moment::Ago);
    let moment = ago.or_else(|_| crate::moment::parse(text))?;
    let time_ms = moment.time_ms(SystemClock.unix_ms());
    time_ms.ok_or_else(|| anyhow::anyhow!("the audit trail needs a time, not a bookmark"))
}

fn table(lines: Vec<Line<'_>>, with_node: bool) -> String {
    let mut table = blank_table();
    let node = with_node.then_some("node");
    let columns = ["time", "who", "token", "action", "object", "outcome"];
    table.set_header(columns.into_iter().chain(node));
    for Line { node, entry } in lines {
        let object = entry.object.filter(|name| !name.is_empty());
        let object = object.or_else(|| entry.database.map(|id| id.to_string()));
        let object = match (object, entry.source) {
            (Some(object), Some(token)) if entry.action == "mint" => {
                format!("token {token} for {object}")
            }
            (Some(object), Some(source)) => format!("{object}, out of {source}"),
            (object, _) => object.unwrap_or_default(),
        };
        let outcome = entry.outcome.or(entry.why).unwrap_or_default();
        let outcome = match entry.left_out {
            Some(count) => format!("{outcome} ({count} before it are left out)"),
            None => outcome,
        };
        let token = entry.token.unwrap_or_default();
        let cells = [entry.time, entry.who, token, entry.action, object, outcome];
        let node = with_node.then(|| node.to_owned());
        table.add_row(cells.into_iter().chain(node));
    }
    render_table(table)
}
