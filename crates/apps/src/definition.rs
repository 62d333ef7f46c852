//! A named statement, which end users call like a stored procedure, and the SQL that a call runs.
//!
//! A definition can have conditions that abort the call, but SQLite has no assert statement. So each condition becomes a SELECT that
//! raises an invalid-JSON-path error if the condition is false, which rolls the transaction back. The index of the failed statement
//! identifies the condition. A SELECT whose row a `let` keeps must run only once, so the engine checks that one: see [`Carry`].

use std::time::Duration;

use serde::Deserialize;
use serde_json::value::RawValue;
use tidemark_protocol::live::Precondition;
use tidemark_protocol::sql::Carry;
use tidemark_protocol::value::without_params;
use tidemark_protocol::{Failure, FailureKind, Statement, Value};

use crate::conflict::{self, Conflict};
use crate::statements::{VIEW, parse_stored};
use crate::values::{self, Claims, TypedName};

/// The name of the only result column of a condition's SELECT.
const CONDITION: &str = "tidemark_condition";
/// The invalid JSON path that an unmet condition fails with. It distinguishes that from other errors in the SELECT.
const UNMET: &str = Precondition::REFUSAL;

/// The definition of a named statement. A *read* only selects, and anything else is a *write*.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Definition {
    pub name: String,
    /// The definition's text with that of its rules, as stored in the view `tidemark_statements`.
    pub source: String,
    /// The line number of the `-- name:` comment.
    pub line: usize,
    pub arguments: Vec<TypedName>,
    /// The result columns declared with `-- returns:`. Only type generation uses them.
    pub returns: Vec<TypedName>,
    /// The interval at which the statement reruns as a live query.
    pub every: Option<Duration>,
    /// Whether visitors may call it. Only a read can be public.
    pub is_public: bool,
    pub conflicts: Vec<Conflict>,
    pub(crate) is_read: bool,
    /// The index of its last own step. Only those of rules follow, and only in a write.
    pub(crate) result: usize,
    /// The SQL statements, including those of the rules that it requires. Never empty.
    pub steps: Vec<Step>,
}

/// One SQL statement of a definition.
#[derive(Clone, PartialEq, Debug)]
pub struct Step {
    /// The SQL, with numbered parameters and without comments.
    pub sql: String,
    pub line: usize,
    pub only_reads: bool,
    /// The error name from `-- require:`. The caller gets this error if the statement returns or changes no row.
    pub require: Option<String>,
    /// The number of names in its `-- let:`.
    pub keeps: u8,
    pub(crate) sources: Vec<Source>,
}

/// Where the value of a parameter comes from.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Source {
    Argument(usize),
    Claim(String),
    /// The index among all values that earlier steps keep with `-- let:`.
    Kept(usize),
    /// A string or an integer that is given to a rule.
    Constant(Value),
}

/// The statements of one call, which run as one transaction.
#[derive(Debug)]
pub struct Transaction<'d> {
    pub statements: Vec<Statement>,
    /// For each statement that checks a `require`, the error name to return if it fails.
    pub words: Vec<Option<&'d str>>,
    conflicts: &'d [Conflict],
}

impl Definition {
    /// Parses a row of the view `tidemark_statements`.
    pub fn of_source(name: &str, source: &str) -> Result<Self, String> {
        let definitions = parse_stored(source).map_err(|error| error.to_string())?;
        match <[Self; 1]>::try_from(definitions) {
            // Keep the full stored text, including what surrounds the definition: `precondition` compares it with the view.
            Ok([it]) if it.name == name => Ok(Self {
                source: source.to_owned(),
                ..it
            }),
            _ => Err(format!("its source does not define exactly '{name}'")),
        }
    }

    /// Returns the query that selects the source text of the statement `name`.
    pub fn lookup(name: &str) -> Statement {
        Statement {
            sql: format!("SELECT source FROM main.{VIEW} WHERE name = ?1"),
            params: vec![name.into()],
        }
    }

    pub fn is_read(&self) -> bool {
        self.is_read
    }

    /// Returns the words that a call can fail with. A word may occur twice.
    pub fn words(&self) -> impl Iterator<Item = &str> {
        let required = self.steps.iter().filter_map(|it| it.require.as_deref());
        required.chain(self.conflicts.iter().map(|it| &*it.word))
    }

    /// Returns the statement whose rows a call returns.
    pub fn result_step(&self) -> &Step {
        &self.steps[self.result]
    }

    /// Returns the names of the token claims that the definition uses.
    pub fn claims(&self) -> impl Iterator<Item = &str> {
        let sources = self.steps.iter().flat_map(|step| &step.sources);
        sources.filter_map(|source| match source {
            Source::Claim(name) => Some(name.as_str()),
            Source::Argument(_) | Source::Kept(_) | Source::Constant(_) => None,
        })
    }

    /// Returns a statement that aborts the call if this definition is no longer the one stored in the database.
    pub fn precondition(&self) -> Statement {
        fail::fail_point!("sabotage::precondition", |_| without_params(condition("0")));
        let is_missing =
            format!("NOT EXISTS (SELECT 1 FROM main.{VIEW} WHERE name = ?1 AND source = ?2)");
        Statement {
            sql: condition(&is_missing),
            params: vec![(&self.name).into(), (&self.source).into()],
        }
    }

    /// Returns the name of the definition whose [`Self::precondition`] this is.
    pub fn name_in(precondition: &Statement) -> Option<&str> {
        let Some(Value::Text(name)) = precondition.params.first() else {
            return None;
        };
        Some(name)
    }

    /// Binds the statements of a read, without the precondition. `arguments` is a JSON object.
    pub fn bind_read(&self, arguments: &[u8], claims: &Claims) -> Result<Transaction<'_>, Failure> {
        if !self.is_read() {
            let text = format!(
                "'{}' is a write, so it can be neither watched nor called by GET",
                self.name
            );
            return Err(Failure::bad_request(text));
        }
        self.bind_after(None, arguments, claims)
    }

    /// Binds all statements, and puts the precondition first.
    pub fn bind(&self, arguments: &[u8], claims: &Claims) -> Result<Transaction<'_>, Failure> {
        self.bind_after(Some(self.precondition()), arguments, claims)
    }

    fn bind_after(
        &self,
        first: Option<Statement>,
        arguments: &[u8],
        claims: &Claims,
    ) -> Result<Transaction<'_>, Failure> {
        let arguments = values::arguments(&self.arguments, arguments)?;
        let mut all = Vec::from_iter(first.map(|it| (it, None)));
        for (index, step) in self.steps.iter().enumerate() {
            let bind = |sql: &str| step.bind(sql, &arguments, claims);
            let word = step.require.as_deref();
            if step.only_reads && step.keeps > 0 {
                all.push((bind(&step.sql)?, word));
                continue;
            }
            if word.is_some() && step.only_reads {
                // The extra subquery is needed: SQLite ignores DISTINCT directly inside EXISTS, which matters with an OFFSET.
                let sql = condition(&format!("NOT EXISTS (SELECT 1 FROM ({}))", step.sql));
                all.push((bind(&sql)?, word));
            }
            if !step.only_reads || index == self.result {
                all.push((bind(&step.sql)?, None));
            }
            if word.is_some() && !step.only_reads {
                all.push((without_params(condition("changes() = 0")), word));
            }
        }
        let (statements, words) = all.into_iter().unzip();
        Ok(Transaction {
            statements,
            words,
            conflicts: &self.conflicts,
        })
    }
}

impl Step {
    /// Binds `sql`, which has this step's parameters.
    fn bind(&self, sql: &str, arguments: &[Value], claims: &Claims) -> Result<Statement, Failure> {
        let (mut params, mut takes) = (Vec::with_capacity(self.sources.len()), Vec::new());
        for (index, source) in self.sources.iter().enumerate() {
            let value = match source {
                Source::Argument(place) => &arguments[*place],
                Source::Claim(name) => claims.get(name).ok_or_else(|| missing_claim(name))?,
                Source::Constant(value) => value,
                Source::Kept(place) => {
                    takes.push((index, *place));
                    &Value::Null
                }
            };
            params.push(value.clone());
        }
        let carry = Carry {
            keeps: self.keeps,
            needs_row: self.keeps > 0 && self.only_reads && self.require.is_some(),
            takes,
        };
        let sql = carry.attach(sql);
        Ok(Statement { sql, params })
    }
}

fn missing_claim(name: &str) -> Failure {
    let text = format!(
        "The statement needs the claim ${name}, which the token or the app's `claims` lack"
    );
    Failure::new(FailureKind::Forbidden, text)
}

impl<'d> Transaction<'d> {
    /// Returns a transaction that always fails if executed. A retry sends it to fetch the first attempt's stored response.
    pub fn of_retry() -> Self {
        Self {
            statements: vec![without_params(condition("1"))],
            words: vec![None],
            conflicts: &[],
        }
    }

    /// Returns the author's word for the constraint whose violation caused `failure`.
    pub fn conflict(&self, failure: &Failure) -> Option<&'d str> {
        let violated = conflict::violated(&failure.message)?;
        let found = self.conflicts.iter().find(|it| it.names(violated));
        found.map(|it| &*it.word)
    }

    /// Turns the failure of a `require` into its refusal, and that of the precondition into [`Precondition::unmet`].
    pub fn explain(&self, failure: Failure) -> Failure {
        match failure.kind == FailureKind::Sql && failure.text == Some(0) {
            true => Precondition::unmet(),
            false => Precondition::explain(failure, &self.words),
        }
    }
}

fn condition(is_unmet: &str) -> String {
    format!("SELECT json_type('0', iif({is_unmet}, '{UNMET}', NULL)) AS {CONDITION}")
}

/// Extracts the columns and rows of a call's last statement from D1's JSON, or `None` if the response was not stored. Conditions are
/// skipped by their column name, because a replayed response may come from an older definition.
pub fn last_rows(results: &[u8]) -> Option<&str> {
    #[derive(Deserialize)]
    struct Element<'a> {
        #[serde(borrow)]
        results: &'a RawValue,
    }

    let of_condition = format!(r#"{{"columns":["{CONDITION}"]"#);
    let elements: Vec<Element<'_>> = serde_json::from_slice(results).ok()?;
    let mut all = elements.into_iter().map(|it| it.results.get());
    all.rfind(|rows| !rows.starts_with(&of_condition))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn lists_and_choices_take_only_their_values() {
        let source = "-- name: a(c 'a,|)' | 'b'?, l bigint[]?, m ('x'|'y')[]?)\n-- shared\nSELECT :c, :l, :m";
        let definition = Definition::of_source("a", source).unwrap();
        let bind = |json: &str| definition.bind_read(json.as_bytes(), &Claims::new());
        let bound = bind(r#"{"c":"a,|)","l":[9007199254740993],"m":[]}"#).unwrap();
        assert_eq!(
            bound.statements[0].params,
            ["a,|)", "[9007199254740993]", "[]"].map(Value::from)
        );
        let refused = bind(r#"{"c":"B"}"#).unwrap_err().message;
        assert!(refused.contains("is none of these choices"), "{refused}");
        for wrong in [
            r#"{"c":["b"]}"#,
            r#"{"l":1}"#,
            r#"{"l":[null]}"#,
            r#"{"l":[1.5]}"#,
            r#"{"m":["x","z"]}"#,
        ] {
            assert!(
                bind(wrong)
                    .unwrap_err()
                    .message
                    .contains("has another type"),
                "{wrong}"
            );
        }
    }

    #[test]
    fn arguments_have_their_declared_types_or_are_refused() {
        let source = "-- name: a(t text, i integer, r real, b blob, f boolean, j json, o text?)\nSELECT :t, :i, :r, :b, :f, :j, :o, $sub";
        let definition = Definition::of_source("a", source).unwrap();
        let claims = Claims::from([("sub".to_owned(), "ada".into())]);
        let good = r#"{"t":"7","i":9007199254740993,"r":7,"b":{"base64":"AQI="},"f":true,"j":[1]}"#;
        let bound = definition
            .bind_read(good.as_bytes(), &claims)
            .unwrap()
            .statements
            .remove(0)
            .params;
        let expected: [Value; 8] = [
            "7".into(),
            9_007_199_254_740_993_i64.into(),
            7.0.into(),
            b"\x01\x02".into(),
            1.into(),
            "[1]".into(),
            Value::Null,
            "ada".into(),
        ];
        assert_eq!(bound, expected);
        for (part, wrong, reason) in [
            (r#""7""#, "7", "`t text` has another type"),
            (r#""7""#, "null", "`t text` has another type"),
            ("9007199254740993", "7.5", "`i integer` has another type"),
            (
                r#""r":7"#,
                r#""r":9007199254740993"#,
                "`r real` has another type",
            ),
            ("[1]", "[18446744073709551617]", "exceeds 64 bits"),
            (r#""f":true,"#, "", "`f boolean` is missing"),
            ("[1]", r#"[1],"sub":"bob""#, "no argument \"sub\""),
        ] {
            let failure = definition
                .bind_read(good.replace(part, wrong).as_bytes(), &claims)
                .unwrap_err();
            assert!(failure.message.contains(reason), "{failure}");
        }
        let failure = definition
            .bind_read(good.as_bytes(), &Claims::new())
            .unwrap_err();
        assert_eq!(failure.kind, FailureKind::Forbidden);
    }
}
