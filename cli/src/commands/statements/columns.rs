//! Finds the types of a statement's result columns.
//!
//! SQLite reports the table's column behind each result, but not whether a join, an aggregate or a UNION adds other values. This
//! module reads that from the SQL. Where it does not understand the SQL, it leaves the wider type.

use tidemark_apps::ValueType;
use tidemark_apps::syntax::{
    Item, Select, Table, has_aggregate, joins, parse, position, split, split_ctes,
};

use super::constraints;
use crate::commands::migrations::LocalSchema;

const COMPOUNDS: [&str; 3] = ["UNION", "EXCEPT", "INTERSECT"];
/// The deepest nesting of views and subqueries that is inspected.
const DEPTH_MAX: usize = 8;

pub(crate) struct Column {
    pub(super) name: String,
    /// The column's type, or `None` if unknown, as for an expression.
    pub(super) kind: Option<ValueType>,
    /// The only strings that it can have. Empty if they are not known.
    pub(super) choices: Vec<String>,
    pub(super) may_be_null: bool,
    /// The table and the column that it comes from.
    pub(super) origin: Option<(String, String)>,
}

/// What a query may add to the values that a table's column has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Added {
    Nothing,
    Null,
    Anything,
}

/// Follows one table through the FROM clauses of a query.
#[derive(Clone, Copy)]
struct Trace<'a> {
    schema: &'a LocalSchema,
    table: &'a str,
    /// The tables of the statement's WITH clause.
    with: &'a [Table<'a>],
    depth: usize,
}

/// Narrows the types of the columns that `sql` returns, by the schema's constraints.
pub(super) fn narrow(schema: &mut LocalSchema, sql: &str, columns: &mut [Column]) {
    let statement = parse(sql).unwrap_or_default();
    let (with, body) = split_ctes(&statement);
    let (list, select) = match (position(body, &["RETURNING"]), plain_select(body)) {
        (Some(at), _) => (&body[at + 1..], None),
        (None, Some(select)) => (select.columns, Some(select)),
        (None, None) => return,
    };
    let expressions = expressions(list);
    let is_star = |it: &&[Item<'_>]| it.last().is_some_and(|it| it.is("*"));
    let first_star = expressions.iter().position(is_star).unwrap_or(usize::MAX);
    let last_star = expressions.iter().rposition(is_star).unwrap_or(0);
    let surplus = columns.len().saturating_sub(expressions.len());
    for (at, column) in columns.iter_mut().enumerate() {
        // The width of each `*` is unknown, so a column between two may come from several expressions.
        let candidates = match at {
            _ if at < first_star => at..=at,
            _ if at > last_star + surplus => at - surplus..=at - surplus,
            _ => first_star..=last_star,
        };
        let candidates = expressions.get(candidates).unwrap_or_default();
        if matches!(candidates, [only] if is_count(only)) {
            (column.kind, column.may_be_null) = (Some(ValueType::Integer), false);
        }
        let Some((table, name)) = &column.origin else {
            continue;
        };
        let Some(create) = schema.tables.iter().find(|it| it.name == *table) else {
            continue;
        };
        let trace = Trace {
            schema,
            table,
            with: &with,
            depth: 0,
        };
        let added = candidates
            .iter()
            .map(|it| match (Item::column(it), &select) {
                (Some((qualifier, _)), Some(select)) => trace.select(select, qualifier),
                (Some(_), None) => Added::Nothing,
                (None, _) => Added::Anything,
            });
        let added = added.max().unwrap_or(Added::Anything);
        if added < Added::Anything && column.kind == Some(ValueType::Text) {
            column.choices = constraints::choices(&create.sql, name).unwrap_or_default();
        }
        column.may_be_null =
            added > Added::Nothing || !constraints::is_not_null(schema, table, name);
    }
}

impl Trace<'_> {
    /// With a `qualifier`, only the source of that name counts.
    fn select(self, select: &Select<'_>, qualifier: Option<&Item<'_>>) -> Added {
        let joins = joins(select.from.unwrap_or_default());
        let has_right_join = joins
            .iter()
            .any(|it| position(it.0, &["RIGHT", "FULL"]).is_some());
        let has_empty_row = has_right_join || (!select.is_grouped && has_aggregate(select.columns));
        let added = joins.iter().filter_map(|(kind, source)| {
            let end = position(source, &["ON", "USING", "INDEXED", "NOT"]);
            let source = &source[..end.unwrap_or(source.len())];
            if let (Some(qualifier), Some(alias)) = (qualifier, source.last()?.name())
                && !qualifier.names(&alias)
            {
                return None;
            }
            let added = self.source(source)?;
            Some(match has_empty_row || position(kind, &["LEFT"]).is_some() {
                // The column of a USING may then come from the other table.
                true if has_right_join => Added::Anything,
                true => added.max(Added::Null),
                false => added,
            })
        });
        added.max().unwrap_or(Added::Anything)
    }

    /// Returns `None` if the source is another table.
    fn source(self, source: &[Item<'_>]) -> Option<Added> {
        let name = match source {
            [Item::Group(query), ..] => return Some(self.subquery(query)),
            [_, dot, name, ..] if dot.is(".") => name,
            [name, ..] => match self.with.iter().find(|it| name.names(&it.name)) {
                Some(table) => return Some(self.subquery(table.query)),
                None => name,
            },
            [] => return None,
        };
        let Some((_, sql)) = self.schema.views.iter().find(|it| name.names(&it.0)) else {
            return name.names(self.table).then_some(Added::Nothing);
        };
        let create = parse(sql).unwrap_or_default();
        let start = position(&create, &["AS"]).map_or(0, |at| at + 1);
        Some(Trace { with: &[], ..self }.subquery(&create[start..]))
    }

    fn subquery(self, query: &[Item<'_>]) -> Added {
        // SQLite also reports an origin for a column that is itself a subquery, which may have no row.
        let may_be_subquery =
            |it: &&[Item<'_>]| matches!(it, [Item::Group(_), ..]) && !is_count(it);
        let depth = self.depth + 1;
        plain_select(query)
            .filter(|it| depth <= DEPTH_MAX && !expressions(it.columns).iter().any(may_be_subquery))
            .map_or(Added::Anything, |it| {
                Self { depth, ..self }.select(&it, None)
            })
    }
}

/// Returns the clauses of a query that has no WITH, and is no compound.
fn plain_select<'a>(query: &'a [Item<'a>]) -> Option<Select<'a>> {
    Select::of(query).filter(|_| query[0].is("SELECT") && position(query, &COMPOUNDS).is_none())
}

/// Returns the expressions of a list of result columns, without `AS name`.
fn expressions<'a>(list: &'a [Item<'a>]) -> Vec<&'a [Item<'a>]> {
    let start = list
        .first()
        .is_some_and(|it| it.is_any(&["DISTINCT", "ALL"]));
    let columns = split(&list[usize::from(start)..], &[","]).into_iter();
    columns.map(|it| split(it, &["AS"])[0]).collect()
}

/// Whether an expression is a count or an EXISTS, and so always an integer.
fn is_count(expression: &[Item<'_>]) -> bool {
    match expression {
        [name, Item::Group(_)] => name.is_any(&["count", "EXISTS"]),
        [name, Item::Group(_), filter, Item::Group(_)] => name.is("count") && filter.is("FILTER"),
        [Item::Group(query)] => {
            position(query, &["GROUP", "HAVING", "LIMIT"]).is_none()
                && plain_select(query)
                    .is_some_and(|it| has_aggregate(it.columns) && is_count(it.columns))
        }
        _ => false,
    }
}

/// Follows SQLite's rules of affinity. A column of the affinity NUMERIC often holds dates as text, so its type is unknown.
pub(super) fn type_of(declared: &str) -> Option<ValueType> {
    let declared = declared.to_ascii_uppercase();
    let rules: [(&[&str], _); 5] = [
        (&["BIGINT", "BIG INT", "INT8", "INT64"], ValueType::BigInt),
        (&["INT", "BOOL"], ValueType::Integer),
        (&["CHAR", "CLOB", "TEXT"], ValueType::Text),
        (&["BLOB"], ValueType::Blob),
        (&["REAL", "FLOA", "DOUB"], ValueType::Real),
    ];
    rules
        .iter()
        .find(|(parts, _)| parts.iter().any(|it| declared.contains(it)))
        .map(|it| it.1)
}
