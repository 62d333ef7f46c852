//! Answers the GraphQL analytics queries of D1's tools, from [`tidemark_gateway::statistics`].
//!
//! A query can request three lists: `d1StorageAdaptiveGroups` (sizes), `d1AnalyticsAdaptiveGroups` (by time and database) and
//! `d1QueriesAdaptiveGroups` (per SQL query). Each takes `limit`, `orderBy`, and a `filter` on times and `databaseId`. The response
//! has all metrics, even unselected ones. Unsupported syntax that would affect the result is an error.

mod grouping;
mod order;

use std::ops::RangeInclusive;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use graphql_parser::query::{
    Definition, Field, OperationDefinition, Selection, SelectionSet, Value as Argument, parse_query,
};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::check_database;
use tidemark_gateway::statistics::{Hour, HourStats, Query, milliseconds};
use tidemark_protocol::d1::malformed;
use tidemark_protocol::{DatabaseId, Failure, FailureKind, Right};

use self::grouping::Grouping;
use self::order::Order;
use crate::api::D1Gateway;
use crate::call::{Call, Reply};

const STORAGE: &str = "d1StorageAdaptiveGroups";
const ANALYTICS: &str = "d1AnalyticsAdaptiveGroups";
const QUERIES: &str = "d1QueriesAdaptiveGroups";
/// The maximum number of list fields in one GraphQL query.
const FIELDS_MAX: usize = 8;
/// The longest query, in bytes. Its arguments are copied for each list.
const QUERY_BYTES_MAX: usize = 16 << 10;
/// Limits the total size of a query's variables after substitution: one maximum query size for each list field.
const VARIABLES_MAX: usize = FIELDS_MAX * QUERY_BYTES_MAX;
/// The largest number of groups in a list, as in D1's API.
const LIMIT_MAX: usize = 10_000;

#[derive(Deserialize)]
struct GraphqlRequest {
    query: String,
    variables: Option<Map<String, Value>>,
    #[serde(rename = "operationName")]
    operation: Option<String>,
}

/// The arguments and grouping of one list field.
struct ListArgs {
    database: Option<String>,
    hours: RangeInclusive<Hour>,
    limit: usize,
    order: Order,
    grouping: Grouping,
}

pub(crate) async fn graphql(call: Call<'_>, body: Body) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    let options = RequestOptions::read(&head.headers)?;
    let body = gateway.read_body(head, body, &options).await?;
    let question = GraphqlRequest::parse(&body.bytes)?;
    let fields = match fields(&question) {
        Ok(fields) => fields,
        Err(error) => return Ok(error_response(&error)),
    };
    // Each node counts only the queries that it serves. A node without the database forwards to the leader.
    let mut names = fields.iter().map(|(_, _, args)| args.database.as_deref());
    let only = names
        .next()
        .flatten()
        .filter(|first| names.all(|name| name == Some(first)));
    if let Some(name) =
        only.filter(|it| gateway.directory.is_needed() && check_database(it).is_ok())
    {
        let fields = &fields;
        let work = |options| async move {
            caller.require_id(name, &options)?;
            report(gateway, caller, fields, &options).await
        };
        match gateway
            .route(caller, only)
            .at_copy(head, &body.bytes, &options, work)
            .await
        {
            Err(failure) if failure.kind == FailureKind::NoDatabase => {}
            answer => return answer,
        }
    }
    report(gateway, caller, &fields, &options).await
}

async fn report(
    gateway: &D1Gateway,
    caller: &Caller<'_>,
    fields: &[(String, String, ListArgs)],
    options: &RequestOptions,
) -> Result<Response, Failure> {
    let mut groups = Map::new();
    for (name, field, args) in fields {
        let mut list = match field.as_str() {
            STORAGE => sizes(gateway, caller, args, options).await?,
            ANALYTICS => by_hour(gateway, caller, args, options),
            QUERIES => by_query(gateway, caller, args, options),
            // The fields of Cloudflare's other products are empty.
            _ => Vec::new(),
        };
        list.truncate(args.limit);
        if list.len() > LIMIT_MAX {
            return Ok(error_response(&format!(
                "{name} has more than {LIMIT_MAX} groups: narrow the filter, or give a limit up to {LIMIT_MAX}"
            )));
        }
        groups.insert(name.clone(), list.into());
    }
    Ok(answer(&groups.into()))
}

impl GraphqlRequest {
    fn parse(body: &[u8]) -> Result<Self, Failure> {
        let bytes = body.len();
        if bytes > QUERY_BYTES_MAX {
            let text = format!("the question has {bytes} bytes, the limit is {QUERY_BYTES_MAX}");
            return Err(Failure::too_large(text));
        }
        serde_json::from_slice(body).map_err(|error| malformed(&error))
    }
}

/// Parses a query without answering it.
pub(crate) fn fuzz(body: &[u8]) {
    if let Ok(question) = GraphqlRequest::parse(body) {
        let _ = fields(&question);
    }
}

/// Returns the alias, name and arguments of each field under `viewer.accounts`.
fn fields(question: &GraphqlRequest) -> Result<Vec<(String, String, ListArgs)>, String> {
    let document = parse_query::<String>(&question.query).map_err(|error| error.to_string())?;
    let mut variables = Variables {
        given: question.variables.clone().unwrap_or_default(),
        left: VARIABLES_MAX,
    };
    let asked = question.operation.as_ref().filter(|name| !name.is_empty());
    let mut found = Vec::new();
    let mut is_found = asked.is_none();
    for definition in &document.definitions {
        let Definition::Operation(operation) = definition else {
            continue;
        };
        let selected = match operation {
            OperationDefinition::SelectionSet(set) => set,
            // Skip queries that `operationName` does not select, unless the document has only one.
            OperationDefinition::Query(query)
                if asked.is_some_and(|name| query.name.as_ref() != Some(name))
                    && document.definitions.len() > 1 =>
            {
                continue;
            }
            OperationDefinition::Query(query) => {
                for variable in &query.variable_definitions {
                    if let Some(default) = &variable.default_value {
                        let default = to_json(default, &mut variables)?;
                        variables.given.entry(&variable.name).or_insert(default);
                    }
                }
                &query.selection_set
            }
            OperationDefinition::Mutation(_) | OperationDefinition::Subscription(_) => {
                return Err("only queries are answered".to_owned());
            }
        };
        is_found = true;
        for viewer in all(selected)?.iter().filter(|it| it.name == "viewer") {
            let accounts = all(&viewer.selection_set)?;
            for account in accounts.iter().filter(|it| it.name == "accounts") {
                for field in all(&account.selection_set)? {
                    if found.len() == FIELDS_MAX {
                        return Err(format!("more than {FIELDS_MAX} lists at a time"));
                    }
                    let name = field.alias.as_ref().unwrap_or(&field.name).clone();
                    let args = args(field, &mut variables)?;
                    found.push((name, field.name.clone(), args));
                }
            }
        }
    }
    if !is_found {
        return Err("operationName names none of the queries".to_owned());
    }
    Ok(found)
}

/// Returns the fields of a selection set. Fails on directives and fragments.
fn all<'s, 'q>(set: &'s SelectionSet<'q, String>) -> Result<Vec<&'s Field<'q, String>>, String> {
    let fields = set.items.iter().map(|item| match item {
        Selection::Field(field) if field.directives.is_empty() => Ok(field),
        Selection::Field(field) => Err(format!(
            "directives are not supported: remove them from {}",
            field.name
        )),
        Selection::FragmentSpread(_) | Selection::InlineFragment(_) => {
            Err("fragments are supported only within a list: write their fields out".to_owned())
        }
    });
    fields.collect()
}

/// The values of a query's variables.
struct Variables {
    given: Map<String, Value>,
    /// The remaining size budget for expanding variables, each of which is copied at every use.
    left: usize,
}

impl Variables {
    fn get(&mut self, name: &str) -> Result<Value, String> {
        let Some(value) = self.given.get(name) else {
            return Ok(Value::Null);
        };
        let left = self.left.checked_sub(size(value));
        self.left =
            left.ok_or_else(|| format!("variables are too long for all uses of '${name}'"))?;
        Ok(value.clone())
    }
}

/// Counts the values in `value`, and the bytes of their text.
fn size(value: &Value) -> usize {
    1 + match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(size).sum(),
        Value::Object(fields) => {
            let field = |(name, field): (&String, &Value)| name.len() + size(field);
            fields.iter().map(field).sum()
        }
    }
}

fn args(field: &Field<'_, String>, variables: &mut Variables) -> Result<ListArgs, String> {
    let mut args = ListArgs {
        database: None,
        hours: Hour(0)..=Hour(u64::MAX),
        // One over the limit, to detect a list that is too long.
        limit: LIMIT_MAX + 1,
        order: Order::default(),
        grouping: Grouping::of(&field.selection_set),
    };
    let list = &field.name;
    let example = example_group(list);
    for (name, argument) in &field.arguments {
        match (name.as_str(), to_json(argument, variables)?, &example) {
            // Ignore null arguments, and all arguments of unknown lists, which are always empty.
            (_, _, None) | ("limit" | "orderBy" | "filter", Value::Null, _) => {}
            ("limit", limit, _) => {
                let wrong = || format!("the limit of {list} must be a whole number, 0 or more");
                let limit = usize::try_from(limit.as_u64().ok_or_else(wrong)?);
                args.limit = args.limit.min(limit.unwrap_or(usize::MAX));
            }
            ("orderBy", order, Some(example)) => {
                let order = Order::parse(&order, example);
                args.order = order.map_err(|reason| format!("orderBy of {list}: {reason}"))?;
                args.order
                    .dimensions()
                    .for_each(|name| args.grouping.add(name));
            }
            ("filter", filter, _) => apply_filter(&mut args, &filter)?,
            (other, ..) => {
                return Err(format!(
                    "{list} has no argument '{other}': it takes limit, orderBy and filter"
                ));
            }
        }
    }
    Ok(args)
}

/// Returns a group with all metrics of a list, or `None` if the list is not one of D1's.
fn example_group(list: &str) -> Option<Value> {
    let database = DatabaseId::CATALOGUE;
    match list {
        STORAGE => Some(size_group(Hour(0), database, 0)),
        ANALYTICS => Some(hour_group(Hour(0), database, &HourStats::default())),
        QUERIES => Some(query_group(&Query {
            text: "".into(),
            database,
            stats: Default::default(),
        })),
        _ => None,
    }
}

/// Converts an argument to JSON, and substitutes its variables.
fn to_json(argument: &Argument<'_, String>, variables: &mut Variables) -> Result<Value, String> {
    Ok(match argument {
        Argument::Variable(name) => variables.get(name)?,
        Argument::Int(number) => json!(number.as_i64()),
        Argument::Float(number) => json!(number),
        Argument::String(text) | Argument::Enum(text) => json!(text),
        Argument::Boolean(flag) => json!(flag),
        Argument::Null => Value::Null,
        Argument::List(items) => {
            let items = items.iter().map(|item| to_json(item, variables));
            Value::Array(items.collect::<Result<_, _>>()?)
        }
        Argument::Object(fields) => {
            let field =
                |(name, field): (&String, _)| Ok((name.clone(), to_json(field, variables)?));
            Value::Object(fields.iter().map(field).collect::<Result<_, String>>()?)
        }
    })
}

/// Applies the conditions of a filter, also those within `AND`. A timestamp counts as the hour that contains it.
fn apply_filter(args: &mut ListArgs, filter: &Value) -> Result<(), String> {
    if let Value::Array(all) = filter {
        return all.iter().try_for_each(|one| apply_filter(args, one));
    }
    let Value::Object(conditions) = filter else {
        if filter.is_null() {
            return Ok(());
        }
        return Err("a filter must be an object of conditions".to_owned());
    };
    for (name, value) in conditions {
        let unknown = || format!("the condition '{name}' is none that is answered");
        match (name.as_str(), value) {
            ("AND", conditions) => apply_filter(args, conditions)?,
            ("databaseId", Value::String(database)) => {
                if args.database.get_or_insert_with(|| database.clone()) != database {
                    return Err("a filter may name only one databaseId".to_owned());
                }
            }
            (name, Value::String(moment)) => {
                let (what, bound) = name.rsplit_once('_').unwrap_or((name, "eq"));
                if !matches!(what, "datetimeHour" | "datetime" | "date") {
                    return Err(unknown());
                }
                let span = span(moment)?;
                let (first, last) = (span.first, span.last);
                let (start, end) = (*args.hours.start(), *args.hours.end());
                args.hours = match bound {
                    "eq" => start.max(first)..=end.min(last),
                    "geq" => start.max(first)..=end,
                    "gt" => start.max(Hour(last.0.saturating_add(u64::from(what == "date"))))..=end,
                    "leq" => start..=end.min(last),
                    "lt" if span.is_on_the_hour => start..=end.min(Hour(first.0.saturating_sub(1))),
                    "lt" => start..=end.min(first),
                    _ => return Err(unknown()),
                };
            }
            _ => return Err(unknown()),
        }
    }
    Ok(())
}

/// The range of hours that a timestamp or a date covers.
struct Span {
    first: Hour,
    last: Hour,
    /// The span starts exactly on the hour.
    is_on_the_hour: bool,
}

fn span(text: &str) -> Result<Span, String> {
    const HOUR_MS: i64 = 3_600_000;
    let wrong = |error: jiff::Error| format!("'{text}' is no moment: {error}");
    let is_day = !text.contains('T');
    let at = if is_day {
        let day: jiff::civil::Date = text.parse().map_err(wrong)?;
        TimeZone::UTC.to_timestamp(day.at(0, 0, 0, 0))
    } else {
        text.parse()
    };
    let ms = at.map_err(wrong)?.as_millisecond();
    let first = Hour::of(u64::try_from(ms).unwrap_or(0));
    Ok(Span {
        first,
        last: Hour(first.0 + if is_day { 23 } else { 0 }),
        is_on_the_hour: ms % HOUR_MS == 0,
    })
}

/// Returns the size of the database that the filter names. Only the current size is available.
async fn sizes(
    gateway: &D1Gateway,
    caller: &Caller<'_>,
    args: &ListArgs,
    options: &RequestOptions,
) -> Result<Vec<Value>, Failure> {
    let Some(database) = &args.database else {
        return Ok(Vec::new());
    };
    check_database(database)?;
    let now = Hour::of(gateway.environment.clock.unix_ms());
    let found = if gateway.directory.is_needed() && gateway.names.resolve(database).is_none() {
        let listing = gateway
            .route(caller, Some(database))
            .listing(options.deadline)
            .await?;
        listing.map(|listing| (listing.entry.uuid, listing.file_size))
    } else {
        let info = options.within_deadline(caller.database(database, options));
        info.await?.map(|info| (info.uuid, info.file_size))
    };
    let found = found.filter(|_| args.hours.contains(&now)).into_iter();
    Ok(found
        .map(|(uuid, bytes)| size_group(now, uuid, bytes))
        .collect())
}

fn size_group(hour: Hour, database: DatabaseId, bytes: u64) -> Value {
    json!({ "max": { "databaseSizeBytes": bytes }, "dimensions": dimensions(hour, database) })
}

fn dimensions(hour: Hour, database: DatabaseId) -> Value {
    let seconds = i64::try_from(hour.0.saturating_mul(3600)).unwrap_or(i64::MAX);
    let begun = Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
    json!({
        "datetimeHour": begun.to_string(),
        "date": begun.strftime("%F").to_string(),
        "databaseId": database,
    })
}

/// Resolves the filter's database. Returns `None` if it is unknown here, and `Some(None)` if the filter names none.
fn resolve_filter(
    gateway: &D1Gateway,
    caller: &Caller<'_>,
    args: &ListArgs,
    options: &RequestOptions,
) -> Option<Option<DatabaseId>> {
    match &args.database {
        None => Some(None),
        // No permission check here: the calling functions filter out what the token may not read.
        Some(name) if gateway.directory.is_needed() => gateway.names.resolve(name).map(Some),
        Some(name) => caller.resolve(name, options).map(Some),
    }
}

fn by_hour(
    gateway: &D1Gateway,
    caller: &Caller<'_>,
    args: &ListArgs,
    options: &RequestOptions,
) -> Vec<Value> {
    let Some(database) = resolve_filter(gateway, caller, args, options) else {
        return Vec::new();
    };
    let hours = gateway.statistics.hours(args.hours.clone(), database);
    let hours = hours.into_iter();
    let seen = hours.filter(|(_, database, _)| caller.rights(*database).has(Right::Read));
    let sums = args.grouping.sum(seen);
    args.order.first(args.limit, sums, |sum| {
        let mut group = hour_group(sum.hour, sum.database, &sum.stats);
        if sum.has_several
            && let Some(dimensions) = group["dimensions"].as_object_mut()
        {
            dimensions.retain(|name, _| args.grouping.has(name));
        }
        group
    })
}

fn hour_group(hour: Hour, database: DatabaseId, stats: &HourStats) -> Value {
    let count = stats.count();
    json!({
        "count": count,
        "sum": {
            "readQueries": stats.read_queries,
            "writeQueries": stats.write_queries,
            "rowsRead": stats.rows_read,
            "rowsWritten": stats.rows_written,
            "queryBatchResponseBytes": stats.answer_bytes,
        },
        "avg": { "queryBatchTimeMs": average(milliseconds(stats.duration), count) },
        "quantiles": { "queryBatchTimeMsP90": stats.duration_p90().map(milliseconds) },
        "dimensions": dimensions(hour, database),
    })
}

fn by_query(
    gateway: &D1Gateway,
    caller: &Caller<'_>,
    args: &ListArgs,
    options: &RequestOptions,
) -> Vec<Value> {
    let Some(database) = resolve_filter(gateway, caller, args, options) else {
        return Vec::new();
    };
    let mut queries = gateway.statistics.queries(args.hours.clone(), database);
    queries.retain(|it| {
        caller.rights(it.database).has(Right::Read) && caller.readable_tables(it.database).is_none()
    });
    // This breaks ties, so that the order does not depend on the hash maps.
    queries.sort_by(|one, other| (&one.text, one.database).cmp(&(&other.text, other.database)));
    args.order.first(args.limit, queries, query_group)
}

fn query_group(query: &Query) -> Value {
    let stats = &query.stats;
    let of = |sum: u64| average(sum as f64, stats.count);
    json!({
        "count": stats.count,
        "sum": {
            "queryDurationMs": stats.total_ms,
            "rowsRead": stats.rows_read,
            "rowsWritten": stats.rows_written,
            "rowsReturned": stats.rows_returned,
        },
        "avg": {
            "queryDurationMs": stats.mean_ms(),
            "rowsRead": of(stats.rows_read),
            "rowsWritten": of(stats.rows_written),
            "rowsReturned": of(stats.rows_returned),
        },
        "dimensions": { "query": &*query.text, "databaseId": query.database },
    })
}

fn average(sum: f64, count: u64) -> f64 {
    sum / count.max(1) as f64
}

/// Wraps the groups in GraphQL's envelope.
fn answer(groups: &Value) -> Response {
    let body = json!({ "data": { "viewer": { "accounts": [groups] } }, "errors": null });
    envelope::json(StatusCode::OK, Body::from(body.to_string()))
}

/// Wraps the error of an invalid query in GraphQL's envelope.
fn error_response(error: &str) -> Response {
    let body = json!({ "data": null, "errors": [{ "message": error }] });
    envelope::json(StatusCode::OK, Body::from(body.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A variable is copied at each use, so a query within the size limit could otherwise expand to half a gigabyte.
    #[test]
    fn a_long_variable_that_is_used_often_is_refused() {
        let fields = |uses: usize, length: usize| {
            let argument = "$v".repeat(uses);
            let query = format!("{{ viewer {{ accounts {{ a(orderBy: [{argument}]) }} }} }}");
            let body = json!({ "query": query, "variables": { "v": vec![0; length] } });
            let question =
                GraphqlRequest::parse(body.to_string().as_bytes()).expect("short enough");
            super::fields(&question).map(|fields| fields.len())
        };
        assert_eq!(fields(1, 4000), Ok(1));
        assert_eq!(fields(30, 4000), Ok(1));
        let refused = fields(3500, 4000).expect_err("far too much");
        assert!(refused.contains("'$v'"), "{refused}");
    }
}
