//! Answers the GraphQL queries of D1's tools: lists of figures, for one database or for each.
//!
//! There are three fields: `d1StorageAdaptiveGroups` (sizes), `d1AnalyticsAdaptiveGroups` (per hour) and
//! `d1QueriesAdaptiveGroups` (per query). They take `limit`, `orderBy`, and a `filter` on times and `databaseId`. Each
//! answers with all its figures, whichever were selected. The figures come from [`crate::statistics`].

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use graphql_parser::query::{
    Definition, Field, OperationDefinition, Selection, SelectionSet, Value as Argument, parse_query,
};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tidemark_protocol::{DatabaseId, Failure, FailureKind, Right};

use crate::gateway::{Gateway, Shared};
use crate::http::envelope;
use crate::http::options::RequestOptions;
use crate::http::paths::{check_database, malformed};
use crate::metrics::Route;
use crate::statistics::{Hour, HourFigures, Query, milliseconds};

const STORAGE: &str = "d1StorageAdaptiveGroups";
const ANALYTICS: &str = "d1AnalyticsAdaptiveGroups";
const QUERIES: &str = "d1QueriesAdaptiveGroups";
/// Lists in one question.
const FIELDS_MAX: usize = 8;
/// Fields to order a list by.
const ORDER_MAX: usize = 4;
/// The longest query, in bytes. Its arguments are copied for each list.
const QUESTION_BYTES_MAX: usize = 16 << 10;
/// Bounds the values and bytes that variables expand to, counting each use. It allows a whole query's worth in each
/// list.
const VARIABLES_MAX: usize = FIELDS_MAX * QUESTION_BYTES_MAX;
/// The default and the largest number of groups in a list, as in D1's API.
const LIMIT_MAX: usize = 10_000;

#[derive(Deserialize)]
struct Question {
    query: String,
    #[serde(default)]
    variables: Map<String, Value>,
}

/// What one field asks for.
struct Wanted {
    database: Option<String>,
    hours: RangeInclusive<Hour>,
    limit: usize,
    order: Vec<String>,
}

pub(crate) async fn graphql(gateway: Shared, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let options = RequestOptions::read(&head.headers)?;
        let body = gateway.read_body(&head, body, &options).await?;
        let question = Question::parse(&body.bytes)?;
        let fields = match fields(&question) {
            Ok(fields) => fields,
            Err(error) => return Ok(refused(&error)),
        };
        // Each node counts what it answers. One that does not hold the database has the leader report.
        let mut names = fields
            .iter()
            .map(|(_, _, wanted)| wanted.database.as_deref());
        let only = names
            .next()
            .flatten()
            .filter(|first| names.all(|name| name == Some(first)));
        if let Some(name) =
            only.filter(|it| gateway.directory.is_needed() && check_database(it).is_ok())
        {
            let work = || async {
                gateway.node.resolved(name)?;
                report(&gateway, &fields, &options).await
            };
            match gateway
                .route(only)
                .at_copy(&head, &body.bytes, &options, work)
                .await
            {
                Err(failure) if failure.kind == FailureKind::NoDatabase => {}
                answer => return answer,
            }
        }
        report(&gateway, &fields, &options).await
    };
    gateway.answer(Route::Analytics, &head, work).await
}

async fn report(
    gateway: &Gateway,
    fields: &[(String, String, Wanted)],
    options: &RequestOptions,
) -> Result<Response, Failure> {
    let mut groups = Map::new();
    for (name, field, wanted) in fields {
        let list = match field.as_str() {
            STORAGE => sizes(gateway, wanted, options).await?,
            ANALYTICS => by_hour(gateway, wanted),
            QUERIES => by_query(gateway, wanted),
            // The fields of Cloudflare's other products are empty.
            _ => json!([]),
        };
        groups.insert(name.clone(), list);
    }
    Ok(answer(&groups.into()))
}

impl Question {
    fn parse(body: &[u8]) -> Result<Self, Failure> {
        let bytes = body.len();
        if bytes > QUESTION_BYTES_MAX {
            let text = format!("the question has {bytes} bytes, the limit is {QUESTION_BYTES_MAX}");
            return Err(Failure::new(FailureKind::TooLarge, text));
        }
        serde_json::from_slice(body).map_err(|error| malformed(&error))
    }
}

/// Parses a query without answering it.
#[cfg(feature = "fuzzing")]
pub(crate) fn fuzz(body: &[u8]) {
    if let Ok(question) = Question::parse(body) {
        let _ = fields(&question);
    }
}

/// Returns the fields of the account: for each its alias, its name, and what it asks for.
fn fields(question: &Question) -> Result<Vec<(String, String, Wanted)>, String> {
    let document = parse_query::<String>(&question.query).map_err(|error| error.to_string())?;
    let mut variables = Variables {
        given: &question.variables,
        left: VARIABLES_MAX,
    };
    let mut found = Vec::new();
    for definition in &document.definitions {
        let Definition::Operation(operation) = definition else {
            continue;
        };
        let selected = match operation {
            OperationDefinition::SelectionSet(set) => set,
            OperationDefinition::Query(query) => &query.selection_set,
            OperationDefinition::Mutation(_) | OperationDefinition::Subscription(_) => {
                return Err("only queries are answered".to_owned());
            }
        };
        for viewer in named(selected, "viewer") {
            for account in named(&viewer.selection_set, "accounts") {
                for field in all(&account.selection_set) {
                    if found.len() == FIELDS_MAX {
                        return Err(format!("more than {FIELDS_MAX} lists at a time"));
                    }
                    let name = field.alias.as_ref().unwrap_or(&field.name).clone();
                    let wanted = wanted(field, &mut variables)?;
                    found.push((name, field.name.clone(), wanted));
                }
            }
        }
    }
    Ok(found)
}

fn all<'s>(
    set: &'s SelectionSet<'s, String>,
) -> impl Iterator<Item = &'s Field<'s, String>> + use<'s> {
    set.items.iter().filter_map(|item| match item {
        Selection::Field(field) => Some(field),
        Selection::FragmentSpread(_) | Selection::InlineFragment(_) => None,
    })
}

fn named<'s>(
    set: &'s SelectionSet<'s, String>,
    name: &'static str,
) -> impl Iterator<Item = &'s Field<'s, String>> + use<'s> {
    all(set).filter(move |field| field.name == name)
}

/// The values of a query's variables.
struct Variables<'q> {
    given: &'q Map<String, Value>,
    /// How much they may still expand to. A long variable is copied at each use.
    left: usize,
}

impl Variables<'_> {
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

fn wanted(field: &Field<'_, String>, variables: &mut Variables<'_>) -> Result<Wanted, String> {
    let mut arguments = BTreeMap::new();
    for (name, argument) in &field.arguments {
        arguments.insert(name.as_str(), plain(argument, variables)?);
    }
    let limit = arguments.get("limit").and_then(Value::as_u64);
    let limit = limit.map_or(LIMIT_MAX, |limit| {
        usize::try_from(limit).unwrap_or(LIMIT_MAX)
    });
    let order = match arguments.get("orderBy") {
        Some(Value::Array(fields)) => fields
            .iter()
            .filter_map(Value::as_str)
            .take(ORDER_MAX)
            .collect(),
        Some(Value::String(field)) => vec![field.as_str()],
        _ => Vec::new(),
    };
    let mut wanted = Wanted {
        database: None,
        hours: Hour(0)..=Hour(u64::MAX),
        limit: limit.min(LIMIT_MAX),
        order: order.into_iter().map(str::to_owned).collect(),
    };
    if let Some(filter) = arguments.get("filter") {
        narrow(&mut wanted, filter)?;
    }
    Ok(wanted)
}

/// Converts an argument to JSON, and substitutes its variables.
fn plain(argument: &Argument<'_, String>, variables: &mut Variables<'_>) -> Result<Value, String> {
    Ok(match argument {
        Argument::Variable(name) => variables.get(name)?,
        Argument::Int(number) => json!(number.as_i64()),
        Argument::Float(number) => json!(number),
        Argument::String(text) | Argument::Enum(text) => json!(text),
        Argument::Boolean(flag) => json!(flag),
        Argument::Null => Value::Null,
        Argument::List(items) => {
            let items = items.iter().map(|item| plain(item, variables));
            Value::Array(items.collect::<Result<_, _>>()?)
        }
        Argument::Object(fields) => {
            let field = |(name, field): (&String, _)| Ok((name.clone(), plain(field, variables)?));
            Value::Object(fields.iter().map(field).collect::<Result<_, String>>()?)
        }
    })
}

/// Applies the conditions of a filter, also those within `AND`. A moment counts as the hour that contains it.
fn narrow(wanted: &mut Wanted, filter: &Value) -> Result<(), String> {
    if let Value::Array(all) = filter {
        return all.iter().try_for_each(|one| narrow(wanted, one));
    }
    let Value::Object(conditions) = filter else {
        return Ok(());
    };
    for (name, value) in conditions {
        let unknown = || format!("the condition '{name}' is none that is answered");
        match (name.as_str(), value) {
            ("AND", conditions) => narrow(wanted, conditions)?,
            ("databaseId", Value::String(database)) => wanted.database = Some(database.clone()),
            (name, Value::String(moment)) => {
                let (what, bound) = name.rsplit_once('_').unwrap_or((name, "eq"));
                if !matches!(what, "datetimeHour" | "datetime" | "date") {
                    return Err(unknown());
                }
                let Span {
                    first,
                    last,
                    begins,
                } = span(moment)?;
                let (start, end) = (*wanted.hours.start(), *wanted.hours.end());
                wanted.hours = match bound {
                    "eq" => start.max(first)..=end.min(last),
                    "geq" => start.max(first)..=end,
                    "gt" => start.max(Hour(last.0.saturating_add(u64::from(what == "date"))))..=end,
                    "leq" => start..=end.min(last),
                    "lt" if begins => start..=end.min(Hour(first.0.saturating_sub(1))),
                    "lt" => start..=end.min(first),
                    _ => return Err(unknown()),
                };
            }
            _ => return Err(unknown()),
        }
    }
    Ok(())
}

/// A moment or a day, in hours.
struct Span {
    first: Hour,
    last: Hour,
    /// It begins exactly with its first hour.
    begins: bool,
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
        begins: ms % HOUR_MS == 0,
    })
}

/// Returns the size of the database that the filter names.
async fn sizes(
    gateway: &Gateway,
    wanted: &Wanted,
    options: &RequestOptions,
) -> Result<Value, Failure> {
    let Some(database) = &wanted.database else {
        return Ok(json!([]));
    };
    check_database(database)?;
    let found = if gateway.directory.is_needed() && gateway.node.held(database).is_none() {
        let listing = gateway
            .route(Some(database))
            .listing(options.deadline)
            .await?;
        listing.map(|listing| (listing.entry.uuid, listing.file_size))
    } else {
        let info = options.within_deadline(gateway.node.database(database));
        info.await?.map(|info| (info.uuid, info.file_size))
    };
    Ok(found.map_or_else(
        || json!([]),
        |(uuid, bytes)| {
            json!([{
                "max": { "databaseSizeBytes": bytes },
                "dimensions": { "databaseId": uuid },
            }])
        },
    ))
}

/// Resolves the filter's database. Returns `None` if it is unknown here, and `Some(None)` if the filter names none.
fn of_whom(gateway: &Gateway, wanted: &Wanted) -> Option<Option<DatabaseId>> {
    match &wanted.database {
        None => Some(None),
        // The callers leave out what the token may not read.
        Some(name) if gateway.directory.is_needed() => gateway.node.held(name).map(Some),
        Some(name) => gateway.node.resolve(name).map(Some),
    }
}

fn by_hour(gateway: &Gateway, wanted: &Wanted) -> Value {
    let Some(database) = of_whom(gateway, wanted) else {
        return json!([]);
    };
    let hours = gateway.statistics.hours(wanted.hours.clone(), database);
    let hours = hours.into_iter();
    let seen = hours.filter(|(_, database, _)| gateway.node.rights(*database).has(Right::Read));
    let groups = seen.take(wanted.limit);
    groups
        .map(|(hour, database, figures)| hour_group(hour, database, &figures))
        .collect()
}

fn hour_group(hour: Hour, database: DatabaseId, figures: &HourFigures) -> Value {
    let seconds = i64::try_from(hour.0.saturating_mul(3600)).unwrap_or(i64::MAX);
    let begun = Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
    let count = figures.count();
    json!({
        "count": count,
        "sum": {
            "readQueries": figures.read_queries,
            "writeQueries": figures.write_queries,
            "rowsRead": figures.rows_read,
            "rowsWritten": figures.rows_written,
            "queryBatchResponseBytes": figures.answer_bytes,
        },
        "avg": { "queryBatchTimeMs": average(milliseconds(figures.duration), count) },
        "quantiles": { "queryBatchTimeMsP90": figures.duration_p90().map(milliseconds) },
        "dimensions": {
            "datetimeHour": begun.to_string(),
            "date": begun.strftime("%F").to_string(),
            "databaseId": database,
        },
    })
}

fn by_query(gateway: &Gateway, wanted: &Wanted) -> Value {
    let Some(database) = of_whom(gateway, wanted) else {
        return json!([]);
    };
    let mut queries = gateway.statistics.queries(wanted.hours.clone(), database);
    queries.retain(|query| gateway.node.rights(query.database).has(Right::Read));
    queries.sort_by(|one, other| {
        let by = |field: &String| {
            let (figure, descending) = match field.rsplit_once('_') {
                Some((figure, "DESC")) => (figure, true),
                Some((figure, "ASC")) => (figure, false),
                _ => (field.as_str(), false),
            };
            let order = measure(figure, one).total_cmp(&measure(figure, other));
            if descending { order.reverse() } else { order }
        };
        let given = wanted.order.iter().map(by);
        let given = given.fold(Ordering::Equal, Ordering::then);
        // Break ties, so that the order does not depend on the hash maps.
        given.then_with(|| (&one.text, one.database).cmp(&(&other.text, other.database)))
    });
    queries.iter().take(wanted.limit).map(query_group).collect()
}

/// Returns a figure by its name in `orderBy`. An unknown name does not affect the order.
fn measure(figure: &str, query: &Query) -> f64 {
    let figures = &query.figures;
    let of = |name: &str| match name {
        "queryDurationMs" => milliseconds(figures.duration),
        "rowsRead" => figures.rows_read as f64,
        "rowsWritten" => figures.rows_written as f64,
        "rowsReturned" => figures.rows_returned as f64,
        _ => 0.0,
    };
    match figure.split_once('_') {
        Some(("sum", name)) => of(name),
        Some(("avg", name)) => average(of(name), figures.count),
        _ if figure == "count" => figures.count as f64,
        _ => 0.0,
    }
}

fn query_group(query: &Query) -> Value {
    let figures = &query.figures;
    let of = |sum: u64| average(sum as f64, figures.count);
    json!({
        "count": figures.count,
        "sum": {
            "queryDurationMs": milliseconds(figures.duration),
            "rowsRead": figures.rows_read,
            "rowsWritten": figures.rows_written,
            "rowsReturned": figures.rows_returned,
        },
        "avg": {
            "queryDurationMs": average(milliseconds(figures.duration), figures.count),
            "rowsRead": of(figures.rows_read),
            "rowsWritten": of(figures.rows_written),
            "rowsReturned": of(figures.rows_returned),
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
fn refused(error: &str) -> Response {
    let body = json!({ "data": null, "errors": [{ "message": error }] });
    envelope::json(StatusCode::OK, Body::from(body.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each use of a variable is a copy of it: within the bound on a question, a long one that is used often would
    /// take half a gigabyte.
    #[test]
    fn a_long_variable_that_is_used_often_is_refused() {
        let fields = |uses: usize, length: usize| {
            let argument = "$v".repeat(uses);
            let query = format!("{{ viewer {{ accounts {{ a(orderBy: [{argument}]) }} }} }}");
            let body = json!({ "query": query, "variables": { "v": vec![0; length] } });
            let question = Question::parse(body.to_string().as_bytes()).expect("short enough");
            super::fields(&question).map(|fields| fields.len())
        };
        assert_eq!(fields(1, 4000), Ok(1));
        assert_eq!(fields(30, 4000), Ok(1));
        let refused = fields(3500, 4000).expect_err("far too much");
        assert!(refused.contains("'$v'"), "{refused}");
    }
}
