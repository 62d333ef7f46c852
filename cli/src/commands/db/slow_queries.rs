//! `tidemark db slow-queries` lists the queries that cost most at all nodes, with the indexes that would help them.

use tidemark_gateway::statistics::report::{SlowQueries, SlowQuery};

use super::{Databases, OptionalDatabase, find_database};
use crate::access::{NodeArgs, explain};
use crate::output::counted;
use crate::progress::with_spinner;
use crate::terminal::escape_line;

#[derive(clap::Args, Debug)]
#[group(skip)]
pub(super) struct Args {
    #[command(flatten)]
    database: OptionalDatabase,
    #[command(flatten)]
    selection: Selection,
}

/// These options choose and order the queries, for the command and for the agent.
#[derive(clap::Args, Debug)]
#[group(skip)]
pub(crate) struct Selection {
    /// Order by the total time, the mean time, the rows read, the runs or the failures
    #[arg(long, default_value = "total", value_parser = ["total", "mean", "rows", "runs", "failures"])]
    pub(crate) order: String,
    /// Count the present hour and so many before it, at most 744
    #[arg(long, value_name = "COUNT", default_value_t = 24)]
    pub(crate) hours: u64,
    /// Number of queries, at most 100
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = 12)]
    pub(crate) limit: u64,
}

impl Databases {
    pub(super) async fn slow_queries(&self, args: Args) -> anyhow::Result<()> {
        let uuid = find_database(&self.client, args.database.name())
            .await?
            .uuid;
        let list = with_spinner(
            "asking all nodes",
            fetch(&self.nodes, &uuid, &args.selection),
        )
        .await?;
        self.print(&list, text(&list))
    }
}

/// Asks the given nodes in turn for the list of the whole cluster, until one answers.
pub(crate) async fn fetch(
    nodes: &NodeArgs,
    uuid: &str,
    selection: &Selection,
) -> anyhow::Result<SlowQueries> {
    let Selection {
        order,
        hours,
        limit,
    } = selection;
    let path = format!(
        "/tidemark/v1/databases/{uuid}/slow-queries?order={order}&hours={hours}&limit={limit}"
    );
    let (nodes, mut failure) = (nodes.resolve()?, None);
    for url in &nodes.urls {
        let node = nodes.access.node(url)?;
        failure = Some(match node.get_result(&path).await {
            Ok(list) => return Ok(list),
            Err(error) => explain(&node, error),
        });
    }
    Err(failure.expect("there is a URL"))
}

/// Shows the list. Its first lines say which nodes it covers.
fn text(list: &SlowQueries) -> String {
    let nodes = match list.only_connected {
        true => counted(list.nodes.len() as u64, "connected node"),
        false => counted(list.nodes.len() as u64, "node"),
    };
    let mut lines = vec![match list.complete {
        true => format!("counted at {nodes}"),
        false => format!("incomplete: counted at {nodes}, but"),
    }];
    let reasons = list.missing.iter().chain(&list.gaps);
    lines.extend(reasons.map(|it| format!("  {it}")));
    if list.queries.is_empty() {
        lines.push("no query was counted".to_owned());
    }
    lines.extend(list.queries.iter().flat_map(query_lines));
    Vec::from_iter(lines.iter().map(|it| escape_line(it))).join("\n")
}

fn query_lines(query: &SlowQuery) -> Vec<String> {
    let (stats, mut lines) = (&query.stats, vec![String::new(), query.sql.clone()]);
    if !stats.names.is_empty() {
        lines.push(format!("  statement: {}", stats.names.join(", ")));
    }
    let (runs, read) = (counted(stats.count, "run"), counted(stats.rows_read, "row"));
    let (total, mean, written) = (stats.total_ms, stats.mean_ms(), stats.rows_written);
    let time = format!("{total:.1} ms in {runs}, {mean:.2} ms each");
    lines.push(format!("  {time}, {read} read, {written} written"));
    let (timeouts, errors) = (stats.timeouts, stats.errors);
    if timeouts > 0 || errors > 0 {
        lines.push(format!("  {timeouts} timed out, {errors} failed"));
    }
    for index in query.advice.iter().flat_map(|it| &it.suggestions) {
        lines.push(format!("  suggested: {};", index.statement));
    }
    if let Some(error) = &query.advice_error {
        lines.push(format!("  not checked for an index: {error}"));
    }
    lines
}
