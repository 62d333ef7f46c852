//! The tools that check and call the named statements of an app.

use std::fs;
use std::process::Stdio;

use anyhow::{Context as _, anyhow, ensure};
use serde::Deserialize;
use serde_json::{Map, Value as Json};
use tidemark_apps::{Claims, Definition, Transaction, parse_statements};
use tidemark_client::Error;
use tidemark_protocol::integers;
use tidemark_protocol::live::Precondition;
use tidemark_protocol::sql::Carry;

use super::writes::explain;
use super::{Answer, ROWS_DEFAULT, Tools, own, parameter};
use crate::commands::db::find_database;
use crate::commands::migrations::read_schema;

const REFUSAL: &str = Precondition::REFUSAL;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CallArguments {
    database: String,
    name: String,
    arguments: Option<Map<String, Json>>,
    claims: Option<Map<String, Json>>,
    statements: Option<String>,
}

impl Tools {
    /// Runs `tidemark statements check` in a temporary project, whose only migration makes the database's schema.
    pub(super) async fn check(&self, database: &str, statements: &str) -> anyhow::Result<String> {
        let schema = read_schema(&self.client, &self.uuid(database).await?).await?;
        let project = tempfile::tempdir().context("make a temporary folder")?;
        fs::create_dir(project.path().join("migrations"))?;
        fs::write(project.path().join("migrations/0001_schema.sql"), schema)?;
        fs::write(project.path().join("statements.sql"), statements)?;
        let program = tidemark_host::os::running_program().context("find this program")?;
        let mut check = tokio::process::Command::new(program);
        check.args(["statements", "check", "--dir", "migrations"]);
        check
            .env("TMPDIR", project.path())
            .env("CLOUDFLARE_ENV", "");
        check.current_dir(&project).stdin(Stdio::null());
        check.kill_on_drop(true);
        let (ran, mut answer) = (check.output().await?, Answer::default());
        let verb = if ran.status.success() { "pass" } else { "fail" };
        answer.say(format!("The statements {verb} the check."));
        for line in String::from_utf8_lossy(&[ran.stderr, ran.stdout].concat()).lines() {
            answer.add(&line);
        }
        Ok(answer.finish("Check fewer statements."))
    }

    /// Runs a definition as a node does for a user with these claims, but with the agent's token.
    pub(super) async fn call_statement(&self, call: CallArguments) -> anyhow::Result<String> {
        let given = call.claims.iter().chain(&call.arguments).flatten();
        ensure!(
            !given.map(|it| it.1).any(integers::may_be_rounded),
            own("a number in claims or arguments exceeds 64 bits, and would lose digits")
        );
        let info = find_database(&self.client, Some(&call.database)).await?;
        let database = self.client.database(&info.uuid);
        let definition = if let Some(text) = &call.statements {
            let mut all = parse_statements(text)?.into_iter();
            all.find(|it| it.name == call.name)
        } else {
            let lookup = Definition::lookup(&call.name);
            let source = database.prepare(lookup.sql).bind_all(lookup.params);
            let source = source.read_only().first::<String>().await?;
            let parsed = source.map(|it| Definition::of_source(&call.name, &it));
            parsed.transpose().map_err(anyhow::Error::msg)?
        };
        let definition = definition.context(own("there is no statement of that name"))?;
        // As in a token, an empty claim counts as missing.
        let claims = call.claims.into_iter().flatten().filter(|it| it.1 != "");
        let claims = Claims::from_iter(claims.map(|(name, it)| {
            let value = match it.as_i64() {
                Some(integer) => integer.into(),
                None => parameter(&it).unwrap_or_else(|_| it.to_string().into()),
            };
            (name, value)
        }));
        let arguments = serde_json::to_vec(&call.arguments.unwrap_or_default())?;
        let mut bound = definition.bind(&arguments, &claims)?;
        // D1's API does not say which statement has failed, so each `require` quotes its word.
        for (it, word) in bound.statements.iter_mut().zip(&bound.words) {
            it.sql = it.sql.replace(REFUSAL, &quoting(word.unwrap_or_default()));
        }
        // The first statement would demand that the definition is released.
        let statements = &bound.statements[1..];
        let (mut batch, mut before) = (database.batch(statements.to_vec()), None);
        if definition.is_read() {
            batch = batch.read_only();
        } else {
            self.find_writable(&info.uuid).await?;
            before = Some(self.client.current_bookmark(&info.uuid).await?);
        }
        let answers = batch.await.map_err(|error| match before {
            _ if error.to_string().contains(REFUSAL) => refusal(&bound, &error),
            Some(before) => explain(error, before),
            None => error.into(),
        })?;
        let mut answer = Answer::default();
        let last = statements.iter().rposition(|it| !it.sql.contains(REFUSAL));
        if let Some(result) = last.and_then(|at| answers.results.get(at)) {
            answer.add(&result.columns);
            let (count, rows) = (result.rows.len(), result.rows.iter().take(ROWS_DEFAULT));
            let shown = rows.take_while(|row| answer.add_row(row)).count();
            answer.say(format!(
                "Rows shown below their columns: {shown} of {count}."
            ));
        }
        let after = answers.bookmark.and_then(|it| it.parse().ok());
        let done = "The call was committed";
        Ok(match before {
            Some(before) => self.report(done, &info, (before, after), answer).await,
            None => answer.finish("Give other arguments."),
        })
    }
}

fn quoting(word: &str) -> String {
    format!("{REFUSAL} ({word})")
}

/// Names the `require` that did not hold. The node itself checks those with a `let`, and quotes no word, so all of them are named.
fn refusal(call: &Transaction<'_>, error: &Error) -> anyhow::Error {
    let (text, mut words) = (error.to_string(), call.words.iter().flatten());
    let quoted = words.find(|it| text.contains(&quoting(it)));
    let all = call.statements.iter().zip(&call.words);
    let with_let = all.filter(|it| Carry::of(&it.0.sql).is_some_and(|it| it.needs_row));
    let with_let = Vec::from_iter(with_let.filter_map(|it| *it.1)).join(" or ");
    let word = quoted.copied().unwrap_or(&with_let);
    anyhow!("refused: {word}").context(own("nothing was changed: a `require` did not hold"))
}
