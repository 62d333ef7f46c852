//! `tidemark top` shows the databases with the highest load on one or more nodes.

use std::cmp::Reverse;
use std::io::{self, IsTerminal as _, Write as _};

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use comfy_table::CellAlignment;
use futures_util::future::join_all;
use indicatif::{HumanBytes, HumanCount};
use serde::Serialize;
use tidemark_client::{DatabaseLoad, LoadOrder, LoadReport};

use crate::access::{Nodes, TokenArgs, UrlArgs, explain, url_help};
use crate::output::{blank_table, render_table};
use crate::progress::with_spinner;
use crate::terminal::{self, escape_line, note};

/// Moves the cursor to the upper left corner, and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";

#[derive(clap::Args, Debug)]
#[command(mut_arg(
    "urls",
    url_help(
        "Base URL of a node; repeat it for more. Each shows only its own work, and writes run at the leader"
    )
))]
pub(crate) struct Args {
    #[command(flatten)]
    urls: UrlArgs,

    #[command(flatten)]
    access: TokenArgs,

    /// The figure that decides which databases come first
    #[arg(long, value_name = "FIGURE", default_value = "processor", value_parser = order_parser())]
    order: LoadOrder,

    /// Number of lines, at most 1000
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,

    /// How long each measurement takes, at most 20
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=20))]
    seconds: u8,

    /// Measure only once, as it does without a terminal
    #[arg(long)]
    once: bool,

    /// Measure once, and print the sums as JSON, one database a line
    #[arg(long)]
    json: bool,
}

/// The load of one database at one node.
#[derive(Serialize, Debug)]
struct Line<'a> {
    node: &'a str,
    duration_ms: u64,
    #[serde(flatten)]
    database: DatabaseLoad,
}

fn order_parser() -> impl clap::builder::TypedValueParser<Value = LoadOrder> {
    let names = ["processor", "rows", "requests", "refusals", "wait", "bytes"];
    PossibleValuesParser::new(names)
        .try_map(|name| serde_json::from_value::<LoadOrder>(name.into()))
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let Nodes { urls, access } = args.access.refresh_nodes(&args.urls).await?;
    let repeats = !args.once && !args.json && io::stdout().is_terminal();
    let measure = async |url: &String| -> anyhow::Result<LoadReport> {
        let client = access.node(url)?;
        let report = client
            .measure_load(args.seconds, args.order, args.limit)
            .await;
        report.map_err(|error| explain(&client, error))
    };
    let mut reports = with_spinner("measuring", join_all(urls.iter().map(measure))).await;
    let mut has_measured = false;
    loop {
        let (mut lines, mut failures, mut count) = (Vec::new(), Vec::new(), 0);
        for (node, report) in urls.iter().zip(reports) {
            match report {
                Ok(report) => {
                    (has_measured, count) = (true, count + report.total_count);
                    lines.extend(report.databases.into_iter().map(|database| Line {
                        node,
                        duration_ms: report.duration_ms,
                        database,
                    }));
                }
                Err(error) => failures.push(error.context(format!("{node} was not measured"))),
            }
        }
        lines.sort_by_key(|line| Reverse(line.database.load.rank(args.order)));
        lines.truncate(args.limit.into());
        if repeats && has_measured {
            write!(io::stdout(), "{CLEAR}")?;
        }
        let mut out = terminal::stdout();
        if args.json {
            for line in &lines {
                writeln!(out, "{}", serde_json::to_string(line)?)?;
            }
        } else if failures.len() < urls.len() {
            writeln!(out, "{}", table(&lines, count, urls.len() > 1))?;
        }
        drop(out);
        let is_last = !(repeats && has_measured);
        let last = failures.pop_if(|_| is_last);
        failures.iter().for_each(|error| note!("{error:#}"));
        if is_last {
            return last.map_or(Ok(()), Err);
        }
        // Sleep as well, or the loop would spin when the nodes are down and requests fail at once.
        let pause = tokio::time::sleep(std::time::Duration::from_secs(args.seconds.into()));
        (reports, ()) = tokio::join!(join_all(urls.iter().map(measure)), pause);
    }
}

/// Formats the load table. `count` is the number of lines before `--limit` was applied.
fn table(lines: &[Line<'_>], count: usize, with_node: bool) -> String {
    if lines.is_empty() {
        return "no database had any load".to_owned();
    }
    let mut table = blank_table();
    let columns = [
        "database",
        "processor",
        "requests/s",
        "refused/s",
        "wait",
        "rows read/s",
        "rows written/s",
        "sent/s",
    ];
    table.set_header(columns.into_iter().chain(with_node.then_some("node")));
    for line in lines {
        let load = line.database.load;
        let per_second = |sum: u64| sum.saturating_mul(1000).div_ceil(line.duration_ms.max(1));
        let rate = |sum| HumanCount(per_second(sum)).to_string();
        let wait = load.wait_us.checked_div(load.requests);
        let cells = [
            escape_line(&line.database.name).to_string(),
            format!("{} %", (per_second(load.processor_us) + 5000) / 10_000),
            rate(load.requests),
            rate(load.refusals),
            wait.map_or_else(String::new, |us| {
                format!("{}.{} ms", HumanCount(us / 1000), us / 100 % 10)
            }),
            rate(load.rows_read),
            rate(load.rows_written),
            HumanBytes(per_second(load.bytes_sent)).to_string(),
        ];
        table.add_row(
            cells
                .into_iter()
                .chain(with_node.then(|| line.node.to_owned())),
        );
    }
    for column in table.column_iter_mut().take(columns.len()).skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    match count - lines.len() {
        0 => render_table(table),
        rest => format!("{}\nand {rest} more", render_table(table)),
    }
}
