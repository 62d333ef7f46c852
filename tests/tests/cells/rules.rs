//! Every rule of a request holds at every route.
//!
//! The rules are the rows of a table, and each test below is one. `rules/routes.txt` has the columns. [`Rule::exemption`] says why a
//! rule does not apply to a route. Every other cell is tried on real nodes, with a database of its own.

#![allow(clippy::unwrap_used)]

mod column;
mod nodes;
mod past;
mod restrictions;
mod site;
mod tables;

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tidemark_tests::{Cells, Place, wait};

use self::column::{Column, Kind};
use self::site::{Outcome, Site, Subject, send};

const READ: &str = "SELECT max(v) AS v FROM t";
const WRITE: &str = "INSERT INTO t VALUES ('written')";
const READ_ONLY: &[(&str, &str)] = &[("tidemark-read-only", "true")];
/// How many columns are tried at a time.
const AT_ONCE: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    Rights,
    Tables,
    Past,
    ReadOnly,
    Suspension,
    DoubleQuotes,
    SizeLimit,
    DeleteProtection,
    DropProtection,
    EarlierPragma,
    Jurisdiction,
    RequestIds,
    ReusedIds,
    ReadLeases,
    LostTerm,
    ReplacedCell,
    MemoryBudget,
    Audit,
    Usage,
}

impl Rule {
    /// Returns why the rule does not apply to a route.
    fn exemption(self, column: &Column) -> Option<&'static str> {
        use Kind::{
            Cluster, Copy, Create, Delete, Edit, Local, Open, Query, Refusal, Report, Restore,
            Rows, Sql,
        };
        let (kind, needs) = (column.kind, column.needs);
        let unless = |kinds: &[Kind], reason| (!kinds.contains(&kind)).then_some(reason);
        match self {
            Self::Rights | Self::ReadOnly | Self::Audit => None,
            _ if kind == Open || kind == Refusal => Some("it does nothing with a database"),
            Self::Past if ["user", "link"].contains(&needs) => Some("it takes no signed token"),
            Self::Past => None,
            Self::Tables if needs == "user" => Some("an app's user runs only named statements"),
            Self::Suspension if needs.contains("administer") => Some("an administrator is exempt"),
            Self::Suspension | Self::Tables if needs == "link" => {
                Some("a link was authorized when it was made")
            }
            Self::Tables => None,
            Self::Suspension if needs == "any" => Some("it shows no content"),
            Self::Suspension => column.exception("suspension"),
            Self::DoubleQuotes => unless(&[Sql, Query], "it runs no SQL of the client"),
            Self::SizeLimit if kind == Restore => {
                Some("a restore may pass the limit, and `revert.rs` tries a revert")
            }
            Self::SizeLimit => unless(&[Sql], "it makes no database larger"),
            Self::DeleteProtection => unless(&[Delete], "it deletes no database"),
            Self::DropProtection => {
                unless(&[Sql], "it runs no DROP TABLE").or(column.exception("drop protection"))
            }
            Self::EarlierPragma => {
                let is_hrana = column.is_socket()
                    || column.body.contains("stmt")
                    || column.body.contains("sequence");
                (kind != Sql || !is_hrana).then_some("it has no streams that could lose a PRAGMA")
            }
            Self::Jurisdiction if needs == "any" || [Create, Cluster].contains(&kind) => {
                Some("it touches no database that exists")
            }
            Self::Jurisdiction => None,
            Self::RequestIds if !column.changes() => Some("it changes nothing"),
            Self::RequestIds => unless(
                &[Sql, Restore, Edit, Delete, Create, Copy],
                "doing it twice is like doing it once",
            )
            .or(column.exception("request ids")),
            Self::ReusedIds if column.is_socket() => Some("a message on a WebSocket has no id"),
            Self::ReusedIds if kind == Sql => None,
            Self::ReusedIds if kind != Restore && column.body.is_empty() => {
                Some("it has no parameters, and `retries` tries another database")
            }
            Self::ReusedIds => Self::RequestIds.exemption(column),
            Self::ReadLeases => unless(
                &[Sql, Restore, Query],
                "it neither changes rows nor reads them under a lease",
            ),
            Self::LostTerm | Self::ReplacedCell if kind == Report || kind == Local => {
                Some("any node answers it from what it has")
            }
            Self::LostTerm | Self::ReplacedCell
                if kind == Rows || column.route.ends_with("/live") =>
            {
                Some("it sends a committed state, and names that")
            }
            Self::LostTerm | Self::ReplacedCell => None,
            Self::MemoryBudget if needs == "link" => Some("a file goes to the disk in pieces"),
            Self::MemoryBudget if column.body.is_empty() => {
                unless(&[Sql, Query], "it takes neither a body nor SQL")
            }
            Self::MemoryBudget => None,
            Self::Usage => unless(&[Sql, Query, Rows], "it runs no SQL and sends no rows"),
        }
    }

    /// Returns the SQL for a route.
    fn sql(self, column: &Column) -> String {
        match (self, column.kind) {
            (Self::MemoryBudget, kind) => {
                // One value exceeds the memory for statements. To fill that by several would take
                // longer than a live query may run.
                let large = "SELECT length(zeroblob(67108863) || v)";
                let insert = if kind == Kind::Query {
                    ""
                } else {
                    "INSERT INTO t "
                };
                format!("{insert}{large} FROM t")
            }
            (Self::DoubleQuotes, _) => {
                let sql = r#"SELECT "no_such_column" FROM t"#;
                // A body has the SQL in a JSON string.
                match column.body.contains("{sql}") {
                    true => sql.replace('"', r#"\""#),
                    false => sql.to_owned(),
                }
            }
            (_, Kind::Query) => READ.to_owned(),
            (Self::SizeLimit, _) => "INSERT INTO t VALUES (zeroblob(400000))".to_owned(),
            (Self::DropProtection, _) => "DROP TABLE parent".to_owned(),
            _ => WRITE.to_owned(),
        }
    }

    /// Makes a database for each route to which the rule applies.
    async fn subjects<'s>(self, site: &'s Site, settings: &Value) -> Vec<Subject<'s>> {
        let columns = Column::all().into_iter().enumerate();
        let made =
            columns
                .filter(|(_, it)| self.exemption(it).is_none())
                .map(async |(index, column)| {
                    let sql = self.sql(&column);
                    site.subject(index, column, settings.clone(), &sql).await
                });
        stream::iter(made).buffered(AT_ONCE).collect().await
    }
}

/// Tries the cells of a row, and fails with all that do not hold.
async fn check(
    subjects: Vec<Subject<'_>>,
    at_once: usize,
    cell: impl AsyncFn(&mut Subject<'_>) -> anyhow::Result<()>,
) {
    assert!(!subjects.is_empty());
    let tried = subjects.into_iter().map(async |mut subject| {
        let failure = cell(&mut subject).await.err();
        failure.map(|error| format!("{}: {error:#}", subject.column.request))
    });
    let failures: Vec<_> = stream::iter(tried).buffered(at_once).collect().await;
    let failures = Vec::from_iter(failures.into_iter().flatten());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Tries a rule in an ordinary cluster.
async fn row(rule: Rule, cell: impl AsyncFn(&mut Subject<'_>) -> anyhow::Result<()>) {
    let site = Site::start(1, &[]).await;
    check(rule.subjects(&site, &json!({})).await, AT_ONCE, cell).await;
}

fn succeeds(outcome: &Outcome) -> anyhow::Result<()> {
    anyhow::ensure!(outcome.has_succeeded, "it failed: {}", outcome.text);
    Ok(())
}

/// Demands that a request fails with one of these texts, and changes nothing.
async fn is_refused(
    subject: &Subject<'_>,
    reasons: &[&str],
    request: impl Future<Output = Outcome>,
) -> anyhow::Result<()> {
    let (before, outcome) = (subject.state().await, request.await);
    let has_reason = reasons.iter().any(|it| outcome.text.contains(it));
    anyhow::ensure!(
        !outcome.has_succeeded && has_reason,
        "no {reasons:?} in {outcome:?}"
    );
    let after = subject.state().await;
    anyhow::ensure!(after == before, "it has changed {before:?} to {after:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rights() {
    row(Rule::Rights, async |subject| {
        subject.prepare().await;
        let (url, column) = (subject.site.home().url(), &subject.column);
        match (column.kind, column.needs) {
            (Kind::Open, _) | (_, "link") => {
                return succeeds(&subject.send_as(&url, "", &[]).await);
            }
            (Kind::Refusal, _) => return is_refused(subject, &["40"], subject.send(&[])).await,
            _ => {
                is_refused(
                    subject,
                    &["401", "token", "AUTH_JWT_INVALID"],
                    subject.send_as(&url, "", &[]),
                )
                .await?
            }
        }
        let mut lacking = Vec::new();
        if column.needs != "any" {
            lacking.push(subject.token_for("administer schema", "other"));
        }
        for (right, less) in [
            ("administer*", "administer"),
            ("administer", ""),
            ("schema", "write"),
            ("write", "read"),
            ("read", ""),
        ] {
            if column.needs.split(' ').any(|it| it == right) {
                lacking.push(subject.token_for(&column.needs.replace(right, less), &subject.name));
            }
        }
        for token in lacking {
            is_refused(subject, &["token"], subject.send_as(&url, &token, &[])).await?;
        }
        succeeds(&subject.send(&[]).await)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_only() {
    row(Rule::ReadOnly, async |subject| {
        subject.prepare().await;
        if subject.column.kind == Kind::Refusal {
            return is_refused(subject, &["40"], subject.send(READ_ONLY)).await;
        } else if subject.column.changes() {
            return is_refused(subject, &["read-only"], subject.send(READ_ONLY)).await;
        }
        let before = subject.state().await;
        succeeds(&subject.send(READ_ONLY).await)?;
        anyhow::ensure!(subject.state().await == before, "it has changed something");
        Ok(())
    })
    .await;
}

/// These changes need two requests, or have no route of their own.
#[tokio::test(flavor = "multi_thread")]
async fn read_only_requests_neither_commit_nor_create_nor_hand_over() {
    let site = Site::start(1, &[]).await;
    let first_use = Column::all()
        .into_iter()
        .find(|it| it.request == "PUT /tidemark/v1/databases/{new}");
    let subject = site.subject(0, first_use.unwrap(), json!({}), "").await;
    let (url, token) = (
        site.home().url(),
        format!("Bearer {}", subject.token_for("write", "d0")),
    );
    let headers = [("authorization", &*token), READ_ONLY[0]];
    let run = async |database: &str, baton: &Value, all: &[&str], headers| {
        let requests = Vec::from_iter(
            all.iter()
                .map(|sql| json!({ "type": "execute", "stmt": { "sql": sql } })),
        );
        let body = json!({ "baton": baton, "requests": requests }).to_string();
        send(
            &url,
            &format!("POST /db/{database}/v3/pipeline"),
            headers,
            body,
        )
        .await
    };
    let before = subject.state().await;
    let begun = run("d0", &Value::Null, &["BEGIN", WRITE], &headers[..1]).await;
    let refused = run("d0", &begun.json["baton"], &[WRITE, "COMMIT"], &headers).await;
    assert_eq!(
        refused.text.matches("read-only").count(),
        2,
        "{}",
        refused.text
    );
    for (sql, is_refused) in [
        ("BEGIN; PRAGMA table_info(t); COMMIT", false),
        ("PRAGMA user_version = 5", true),
        (WRITE, true),
    ] {
        let sequence = json!({ "type": "sequence", "sql": format!("{READ}; {sql}") });
        let body = json!({ "requests": [sequence] }).to_string();
        let ran = send(&url, "POST /db/d0/v3/pipeline", &headers, body).await;
        let has_run = ran.json["results"][0]["type"] == "ok";
        let found = (has_run, ran.text.contains("read-only"));
        assert_eq!(found, (!is_refused, is_refused), "{}", ran.text);
    }
    let unclear = ["false", "ture"].map(|value| (READ_ONLY[0].0, value));
    let unclear = [headers[0], unclear[0], unclear[1]];
    let unclear = run("d0", &Value::Null, &[WRITE], &unclear).await;
    assert_eq!(unclear.status, 400, "{}", unclear.text);
    let missing = run("d0-new", &Value::Null, &[READ], &headers).await;
    assert!(missing.text.contains("read-only"), "{}", missing.text);
    assert_eq!(subject.state().await, before);
    run("d0", &refused.json["baton"], &["COMMIT"], &headers[..1]).await;
    assert_eq!(
        subject.run("SELECT count(*) AS n FROM t").await.rows()[0]["n"],
        2
    );

    let secret = format!("Bearer {}", Cells::SECRET);
    for path in ["cell/transfer", "cell/remove", "cell/join", "cells"] {
        let line = format!("POST /tidemark/v1/{path}");
        let refused = send(
            &url,
            &line,
            &[("authorization", &secret), READ_ONLY[0]],
            "{}".to_owned(),
        )
        .await;
        assert!(
            refused.text.contains("read-only"),
            "{line}: {}",
            refused.text
        );
        assert_eq!(
            send(&url, &line, &headers[..1], "{}".to_owned())
                .await
                .status,
            401,
            "{line}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn suspension() {
    row(Rule::Suspension, async |subject| {
        subject.prepare().await;
        subject
            .ok("PATCH ~/{database}", json!({ "access": "none" }))
            .await;
        is_refused(subject, &["suspended"], subject.send(&[])).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn double_quotes() {
    row(Rule::DoubleQuotes, async |subject| {
        // Only the log tells an app's user why.
        let reason = match subject.column.needs {
            "user" => "The statement failed",
            _ => "should this be a string literal",
        };
        is_refused(subject, &[reason], subject.send(&[])).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn size_limit() {
    row(Rule::SizeLimit, async |subject| {
        subject
            .ok("PATCH ~/{database}", json!({ "size_limit": 200_000 }))
            .await;
        is_refused(subject, &["limit", "is full"], subject.send(&[])).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_protection() {
    row(Rule::DeleteProtection, async |subject| {
        subject
            .ok("PATCH ~/{database}", json!({ "delete_protection": true }))
            .await;
        is_refused(subject, &["protect"], subject.send(&[])).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drop_protection() {
    row(Rule::DropProtection, async |subject| {
        subject.token = subject.token_for("schema", &subject.name);
        is_refused(subject, &["drop protection"], subject.send(&[])).await
    })
    .await;
}

/// A token's `PRAGMA foreign_keys=OFF` counts for its other streams. That of another token, or of a read-only
/// request, does not.
#[tokio::test(flavor = "multi_thread")]
async fn earlier_pragma() {
    row(Rule::EarlierPragma, async |subject| {
        subject.token = subject.token_for("schema", &subject.name);
        let (own, other) = (subject.token.clone(), subject.site.root.clone());
        for (token, is_read_only, counts) in [
            (&other, false, false),
            (&own, true, false),
            (&own, false, true),
        ] {
            let bearer = format!("Bearer {token}");
            let headers = [("authorization", &*bearer), READ_ONLY[0]];
            let (url, line) = (
                subject.site.home().url(),
                subject.fill("POST /db/{database}/v1/execute"),
            );
            let off = json!({ "stmt": { "sql": "PRAGMA foreign_keys=OFF" } }).to_string();
            let sent = send(&url, &line, &headers[..=usize::from(is_read_only)], off).await;
            anyhow::ensure!(sent.status == 200, "the PRAGMA gets {}", sent.text);
            let (sql, why) = match counts {
                true => ("DELETE FROM parent", "on another connection"),
                false => ("DROP TABLE parent", "drop protection"),
            };
            subject.values.insert("sql", sql.to_owned());
            is_refused(subject, &[why], subject.send(&[])).await?;
        }
        subject.values.insert("sql", "DROP TABLE parent".to_owned());
        succeeds(&subject.send(&[]).await)?;
        let left = subject.run("SELECT count(*) AS n FROM child").await;
        anyhow::ensure!(left.rows()[0]["n"] == 1, "the child is gone");
        Ok(())
    })
    .await;
}

/// Each route is asked at a replica outside the jurisdiction.
#[tokio::test(flavor = "multi_thread")]
async fn jurisdiction() {
    let mut site = Site::start(1, &[]).await;
    site.cells.add_replica("APAC", 0, &[]).await;
    let replica = &site.cells.replicas[0];
    let subjects = Rule::Jurisdiction
        .subjects(&site, &json!({ "jurisdiction": "eu" }))
        .await;
    check(subjects, AT_ONCE, async |subject| {
        subject.prepare().await;
        if subject.column.request.starts_with("POST ~/{database}/move") {
            return is_refused(subject, &["jurisdiction"], subject.send(&[])).await;
        }
        let session = [("x-d1-bookmark", "first-unconstrained")];
        let outcome = subject
            .send_as(&replica.url(), &subject.token, &session)
            .await;
        // These check a node's own copy.
        if !subject.column.route.ends_with("/verify")
            && !subject.column.route.ends_with("/integrity_check")
        {
            succeeds(&outcome)?;
        }
        if subject.column.kind == Kind::Copy {
            let copy = subject.ok("GET ~/{new}", Value::Null).await;
            anyhow::ensure!(
                copy.json["result"]["jurisdiction"] == "eu",
                "the copy is {}",
                copy.text
            );
        }
        Ok(())
    })
    .await;
    // A later database arrives after anything that the replica was sent before.
    site.ok("POST ~", json!({ "name": "anywhere", "cell": 0 }))
        .await;
    let held = wait::soon("the replica has a later database", async || {
        let status = site
            .ask(replica, "GET /tidemark/v1/status", Value::Null)
            .await;
        let all = status.json["result"]["databases"]
            .as_array()
            .unwrap()
            .iter();
        let names = BTreeSet::from_iter(all.filter_map(|it| Some(it["name"].as_str()?.to_owned())));
        names.contains("anywhere").then_some(names)
    })
    .await;
    assert!(!held.iter().any(|name| name.starts_with('d')), "{held:?}");
}

/// The retry follows a change that it would undo or repeat if it ran.
#[tokio::test(flavor = "multi_thread")]
async fn request_ids() {
    row(Rule::RequestIds, async |subject| {
        subject.prepare().await;
        let id = uuid::Uuid::new_v4().to_string();
        let headers = [("tidemark-request-id", &*id)];
        succeeds(&subject.send(&headers).await)?;
        if subject.column.kind == Kind::Delete {
            subject
                .ok("POST ~", json!({ "name": subject.name, "cell": 0 }))
                .await;
        } else if subject.column.kind == Kind::Edit {
            let is_moving = async || {
                subject.ok("GET ~/{database}/move", Value::Null).await.json["result"]["state"]
                    .clone()
            };
            let has_ended = async || {
                ["none", "done"]
                    .contains(&is_moving().await.as_str().unwrap())
                    .then_some(())
            };
            wait::soon("no move runs", has_ended).await;
            subject
                .ok(
                    "PATCH ~/{database}",
                    json!({ "read_replication": { "mode": "auto" }, "size_limit": null }),
                )
                .await;
        } else if subject.column.kind == Kind::Restore {
            subject.run(WRITE).await;
        }
        let before = subject.state().await;
        succeeds(&subject.send(&headers).await)?;
        let after = subject.state().await;
        anyhow::ensure!(
            after == before,
            "the retry has changed {before:?} to {after:?}"
        );
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reused_ids() {
    row(Rule::ReusedIds, async |subject| {
        subject.prepare().await;
        let id = uuid::Uuid::new_v4().to_string();
        let headers = [("tidemark-request-id", &*id)];
        succeeds(&subject.send(&headers).await)?;
        // The database must not move while its state is compared.
        let is_still = async || {
            let report = subject
                .site
                .ask(
                    subject.site.home(),
                    &subject.fill("GET ~/{database}/move"),
                    Value::Null,
                )
                .await;
            let state = report.json["result"]["state"].as_str().unwrap_or("none");
            ["none", "done"].contains(&state).then_some(())
        };
        wait::soon("no move runs", is_still).await;
        subject.vary();
        let reason = [
            "Give each new request a new id",
            "give each new request a new id",
        ];
        is_refused(subject, &reason, subject.send(&headers)).await
    })
    .await;
}

/// The client is next to both nodes. So it would see an old state at the replica if a write did not wait for that.
#[tokio::test(flavor = "multi_thread")]
async fn read_leases() {
    let mut site = Site::start(1, &[]).await;
    site.cells
        .add_far_replica(Place::at("APAC", Duration::from_millis(150)), &[])
        .await;
    let replica = &site.cells.replicas[0];
    check(
        Rule::ReadLeases.subjects(&site, &json!({})).await,
        AT_ONCE,
        async |subject| {
            subject
                .ok("PATCH ~/{database}", json!({ "reads": "global" }))
                .await;
            let line = subject.fill("POST ~/{database}/query");
            let read = async || site.ask(replica, &line, json!({ "sql": READ })).await;
            let is_local = async || {
                read()
                    .await
                    .header("tidemark-served-by")?
                    .starts_with("APAC")
                    .then_some(())
            };
            wait::soon("the replica reads under its lease", is_local).await;
            if subject.column.kind == Kind::Query {
                subject.run(WRITE).await;
                let outcome = subject.send_as(&replica.url(), &subject.token, &[]).await;
                anyhow::ensure!(
                    outcome.text.contains("written"),
                    "it has missed a write: {}",
                    outcome.text
                );
                return Ok(());
            }
            succeeds(&subject.send(&[]).await)?;
            let seen = read().await;
            anyhow::ensure!(seen.rows()[0]["v"] != "first", "the replica has missed it");
            Ok(())
        },
    )
    .await;
}

async fn prepared(rule: Rule, site: &Site) -> Vec<Subject<'_>> {
    let mut subjects = rule.subjects(site, &json!({})).await;
    for subject in &mut subjects {
        subject.prepare().await;
    }
    subjects
}

/// Asks all routes at once, and demands that none succeeds. Reads ask for the newest state.
async fn none_succeeds(subjects: Vec<Subject<'_>>, url: &str, deadline: &str) {
    check(subjects, usize::MAX, async |subject| {
        let headers = [
            ("tidemark-deadline", deadline),
            ("tidemark-read", "linearizable"),
        ];
        let outcome = subject.send_as(url, &subject.token, &headers).await;
        anyhow::ensure!(!outcome.has_succeeded, "it has succeeded: {}", outcome.text);
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_term() {
    let site = Site::start(3, &[]).await;
    let subjects = prepared(Rule::LostTerm, &site).await;
    let (voters, leader) = (&site.cells.voters[0], site.cells.leader(0).await);
    let others = voters.iter().enumerate().filter(|(at, _)| *at != leader);
    others.for_each(|(_, voter)| voter.freeze());
    let is_in_doubt =
        async || (voters[leader].api().get("/ready").await.ok()?.status != 200).then_some(());
    wait::soon("the leader's lease is over", is_in_doubt).await;
    none_succeeds(subjects, &voters[leader].url(), "2s").await;
}

/// The requests wait at a voter that is paused while its cell is recovered elsewhere.
#[tokio::test(flavor = "multi_thread")]
async fn replaced_cell() {
    let site = Site::start(1, &[]).await;
    let (subjects, old) = (prepared(Rule::ReplacedCell, &site).await, site.home());
    let (copy, url) = (site.cells.directory().join("copy"), old.url());
    let mut new = site
        .cells
        .node("recovered", &["primary", "--region", "WEUR"]);
    old.freeze();
    let replaced = async {
        let mut cp = tokio::process::Command::new("cp");
        assert!(
            cp.arg("-R")
                .args([&old.data(), &copy])
                .status()
                .await
                .unwrap()
                .success()
        );
        Cells::recover_on(&mut new, &copy).await;
        old.thaw();
    };
    tokio::join!(none_succeeds(subjects, &url, "5s"), replaced);
}

/// A route that runs SQL gets a statement that needs more than the node has. Any other gets a body beyond the limit.
#[tokio::test(flavor = "multi_thread")]
async fn memory_budget() {
    let site = Site::start(1, &["--memory=128MiB", "--body-size=64KiB"]).await;
    check(
        Rule::MemoryBudget.subjects(&site, &json!({})).await,
        1,
        async |subject| {
            subject.prepare().await;
            if [Kind::Sql, Kind::Query].contains(&subject.column.kind) {
                // A statement is overloaded while others hold memory, and otherwise fails. Only the log tells an app's user why.
                let reasons: &[&str] = match subject.column.needs {
                    "user" => &["overloaded", "The statement failed"],
                    _ => &["overloaded", "memory"],
                };
                return is_refused(subject, reasons, subject.send(&[])).await;
            }
            subject.column.body = format!("{}{}", subject.column.body, " ".repeat(100_000)).leak();
            is_refused(subject, &["413"], subject.send(&[])).await
        },
    )
    .await;
    for log in site.cells.voters.iter().flatten().map(|it| it.log()) {
        for line in log.lines().filter(|it| it.contains("apps::failure")) {
            assert!(line.contains("this node's memory"), "{line}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn audit() {
    row(Rule::Audit, async |subject| {
        subject.prepare().await;
        subject.send(&[]).await;
        let trail = subject
            .ok("GET /tidemark/v1/audit?limit=1000", Value::Null)
            .await;
        let is_own = |entry: &&Value| {
            entry["outcome"] == "done"
                && entry["who"].as_str().unwrap().rsplit('/').next() == Some(&subject.name)
        };
        let entries = trail.json["result"]
            .as_array()
            .unwrap()
            .iter()
            .filter(is_own);
        let events = Vec::from_iter(entries.map(|it| it["action"].as_str().unwrap())).join(" ");
        anyhow::ensure!(events == subject.column.event, "the trail has '{events}'");
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn usage() {
    row(Rule::Usage, async |subject| {
        subject.prepare().await;
        let used = async || {
            let report = subject.ok("GET /tidemark/v1/usage", Value::Null).await;
            let mut all = report.json["result"]["databases"]
                .as_array()
                .unwrap()
                .iter();
            all.find(|it| it["name"] == *subject.name).cloned()
        };
        let before = used().await;
        succeeds(&subject.send(&[]).await)?;
        let what = format!("{} is counted", subject.column.request);
        wait::soon(&what, async || (used().await != before).then_some(())).await;
        Ok(())
    })
    .await;
}
