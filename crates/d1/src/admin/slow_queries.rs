//! Lists the queries of a database that cost most, over all nodes.
//!
//! 1. The node that the client asks lists the nodes. It needs no leader of its own release for that, or for any later step.
//! 2. It asks each node for its own figures (`scope=node`), with the client's token, and sums them. Every node is asked, because one
//!    without a copy may have had one.
//! 3. It gets the index advice for the queries that it returns.

mod asking;

use std::collections::HashMap;

use axum::body::Body;
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use serde_json::json;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::statistics::Hour;
use tidemark_gateway::statistics::report::{SlowQueries, SlowQuery};
use tidemark_protocol::cluster::{
    CLUSTER_PATH, ClusterMap, ClusterNode, KnownReplica, REPLICAS_PATH,
};
use tidemark_protocol::d1::{ACCOUNT, Database};
use tidemark_protocol::sql::{Verb, head, tokens};
use tidemark_protocol::{DatabaseId, NodeId, Region, steps_down_from_tls};

use self::asking::Step;
use super::{index_advice, replicas, status};
use crate::call::{Call, Reply};
use crate::databases::{self, number};

const HOURS_DEFAULT: u64 = 24;
const HOURS_MAX: u64 = 31 * 24;
const LIMIT_DEFAULT: u64 = 12;
const LIMIT_MAX: u64 = 100;
/// The most queries that one node contributes.
const NODE_QUERIES_MAX: u64 = 1000;
const NODES_AT_ONCE: usize = 16;
/// These are in the console's own reads of schema and rows, and hardly anywhere else.
const CONSOLE_MARKS: [&str; 2] = ["pragma_table_xinfo(s.name)", "tidemark_grid"];

#[derive(Deserialize)]
struct Parameters {
    hours: Option<String>,
    limit: Option<String>,
    #[serde(default)]
    order: Order,
    scope: Option<Scope>,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Order {
    #[default]
    Total,
    Mean,
    Rows,
    Runs,
    Failures,
}

#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Scope {
    Cluster,
    Node,
}

/// Calls [`Step::ask_route`] with the handler of a route.
macro_rules! ask {
    ($step:expr, $handler:path, $path:expr, $body:expr) => {
        $step.ask_route(|call, body| Box::pin($handler(call, body)), $path, $body)
    };
}

pub(crate) async fn list(call: Call<'_>, _: Body) -> Reply {
    let (name, asked) = (call.database()?, call.parameters::<Parameters>()?);
    let hours = number("hours", asked.hours.as_deref(), HOURS_DEFAULT, HOURS_MAX)?;
    let limit = number("limit", asked.limit.as_deref(), LIMIT_DEFAULT, LIMIT_MAX)?;
    let options = RequestOptions::read(&call.head.headers)?;
    let step = || Step::begin(call, options.deadline);
    options.remaining()?;
    let is_part = asked.scope == Some(Scope::Node);
    let (database, known_as) = if is_part && call.gateway.names.resolve(name).is_some() {
        let database = call.caller.require_id(name, &options)?;
        (
            database,
            call.gateway.names.name(database).unwrap_or_default(),
        )
    } else {
        // The database's leader checks the token.
        let escaped = call.head.uri.path().rsplit('/').nth(1).unwrap_or_default();
        let path = format!("/client/v4/accounts/{ACCOUNT}/d1/database/{escaped}");
        let found: Database = ask!(step(), databases::get, &path, None).await?;
        (found.uuid, found.name)
    };
    (call.caller).check_reads_all(database, &known_as, "the list of slow queries")?;
    let mut list = of_this_node(call, database, hours, asked.order);
    if !is_part {
        let base = format!("/tidemark/v1/databases/{database}");
        let query = call.head.uri.query().unwrap_or_default().split('&');
        let query = Vec::from_iter(query.filter(|it| !it.starts_with("scope="))).join("&");
        let path = format!("{base}/slow-queries?scope=node&{query}");
        list.only_connected = !call.caller.administers_all();
        let others = other_nodes(step(), &mut list).await;
        add_nodes(step(), others, &path, &mut list).await;
        keep_first(&mut list.queries, asked.order, limit);
        advise(step(), &format!("{base}/suggest-index"), &mut list.queries).await;
    }
    if let runs @ 1.. = list.unlisted_runs {
        let gap = format!("there are too many different queries, so {runs} runs are left out");
        list.gaps.push(gap);
    }
    list.complete = list.missing.is_empty() && list.gaps.is_empty();
    Ok(envelope::success(&list, None))
}

fn of_this_node(call: Call<'_>, database: DatabaseId, hours: u64, order: Order) -> SlowQueries {
    let (gateway, database) = (call.gateway, Some(database));
    let now = Hour::of(gateway.environment.clock.unix_ms());
    let hours = Hour(now.0.saturating_sub(hours))..=now;
    let totals = gateway.statistics.hours(hours.clone(), database);
    let queries = gateway.statistics.queries(hours, database).into_iter();
    let queries = queries.map(|it| SlowQuery {
        sql: it.text.to_string(),
        stats: it.stats,
        ..SlowQuery::default()
    });
    let (of_console, mut queries): (Vec<_>, Vec<_>) =
        queries.partition(|it| CONSOLE_MARKS.iter().any(|mark| it.sql.contains(mark)));
    keep_first(&mut queries, order, NODE_QUERIES_MAX);
    let all: u64 = totals.iter().map(|(.., total)| total.count()).sum();
    let known = queries.iter().chain(&of_console).map(|it| it.stats.count);
    SlowQueries {
        unlisted_runs: all.saturating_sub(known.sum()),
        queries,
        nodes: vec![gateway.node.to_string()],
        ..SlowQueries::default()
    }
}

fn keep_first(queries: &mut Vec<SlowQuery>, order: Order, count: u64) {
    let rank = |SlowQuery { stats, .. }: &SlowQuery| match order {
        Order::Total => stats.total_ms,
        Order::Mean => stats.mean_ms(),
        Order::Rows => stats.rows_read as f64,
        Order::Runs => stats.count as f64,
        Order::Failures => stats.timeouts.saturating_add(stats.errors) as f64,
    };
    queries.sort_by(|a, b| rank(b).total_cmp(&rank(a)).then_with(|| a.sql.cmp(&b.sql)));
    queries.truncate(usize::try_from(count).unwrap_or(usize::MAX));
}

/// Returns the other nodes on the cluster's map, and notes in `list` what the map lacks.
async fn other_nodes(step: Step<'_>, list: &mut SlowQueries) -> Vec<ClusterNode> {
    let (only_map, gaps) = (list.only_connected, &mut list.gaps);
    let known = async {
        match only_map {
            true => Ok(Vec::<KnownReplica>::new()),
            false => ask!(step, replicas::list, REPLICAS_PATH, None).await,
        }
    };
    let (map, known) = tokio::join!(ask!(step, status::cluster, CLUSTER_PATH, None), known);
    let map = map.inspect_err(|it| gaps.push(format!("the other nodes are not known: {it}")));
    let Ok::<ClusterMap, _>(mut map) = map else {
        return Vec::new();
    };
    if !map.complete || map.cells.iter().any(|it| it.away) {
        gaps.push("a cell has no leader, so not all nodes are known".to_owned());
    }
    let known = known.inspect_err(|it| gaps.push(format!("not all replicas are known: {it}")));
    let own = step.call.gateway.node;
    let is_asked = |node| node == own || map.nodes.iter().any(|it| it.node == node);
    for replica in known.unwrap_or_default() {
        if replica.unlisted.is_none() && !is_asked(replica.node) {
            let text = missing(replica.node, &replica.region, "it is disconnected");
            list.missing.push(text);
        }
    }
    map.nodes.retain(|it| it.node != own);
    map.nodes
}

fn missing(node: NodeId, region: &Region, reason: &str) -> String {
    format!("node {node} in {region} is missing: {reason}")
}

/// Adds each node's answer at `path` to `list`, or the reason why there is none.
async fn add_nodes(step: Step<'_>, nodes: Vec<ClusterNode>, path: &str, list: &mut SlowQueries) {
    let own = list.queries.drain(..).map(|it| (it.sql.clone(), it));
    let mut sums: HashMap<_, _> = own.collect();
    let ask = |node: ClusterNode| async move { (of_node(step, &node, path).await, node) };
    let mut answers = stream::iter(nodes).map(ask).buffer_unordered(NODES_AT_ONCE);
    while let Some((answer, node)) = answers.next().await {
        let part = answer.inspect_err(|it| list.missing.push(missing(node.node, &node.region, it)));
        let part = part.unwrap_or_default();
        list.nodes.extend(part.nodes);
        list.unlisted_runs = list.unlisted_runs.saturating_add(part.unlisted_runs);
        for new in part.queries {
            let sum = sums.entry(new.sql.clone());
            sum.and_modify(|it| it.stats.merge(&new.stats))
                .or_insert(new);
        }
    }
    list.queries = sums.into_values().collect();
}

async fn of_node(step: Step<'_>, node: &ClusterNode, path: &str) -> Result<SlowQueries, String> {
    let url = node.url.as_deref().ok_or("it has no --advertise")?;
    if steps_down_from_tls(step.call.gateway.url.as_slice(), url) {
        return Err(format!("{url} has no TLS, so the token is not sent there"));
    }
    let part: SlowQueries = step.ask_node(url, path).await.map_err(|it| it.message)?;
    match part.nodes == [node.node.to_string()] {
        true => Ok(part),
        false => Err(format!("{url} leads to another node")),
    }
}

/// Gets the advice for the queries that search rows, one at a time.
async fn advise(step: Step<'_>, path: &str, queries: &mut [SlowQuery]) {
    for query in queries {
        if searches_rows(&query.sql) {
            let body = Some(json!({ "sql": query.sql }).to_string());
            match ask!(step, index_advice::suggest, path, body).await {
                Ok(advice) => query.advice = Some(advice),
                Err(failure) => query.advice_error = Some(failure.message),
            }
        }
    }
}

fn searches_rows(sql: &str) -> bool {
    let verb = head(sql).action();
    (verb == Verb::Select || verb.changes_rows())
        && tokens(sql).any(|it| it.is_any(&["SELECT", "UPDATE", "DELETE"]))
}
