//! `migrations run` with a program that exits with 0, but has not migrated the database that it was given.

use serde_json::{Value, json};
use tidemark_tests::Cluster;

use super::Project;
use crate::node_program;

const USERS: &str = "CREATE TABLE users (id INTEGER PRIMARY KEY);";
const CURRENT: &str = "CREATE TABLE users (id INTEGER PRIMARY KEY, email);";
const CUSTOM: &str = "CREATE TABLE users (id INTEGER PRIMARY KEY, own);";
const ADD: &str = "ALTER TABLE users ADD email;";

#[tokio::test(flavor = "multi_thread")]
async fn schemas_that_differ_after_a_program_are_named_and_fail_if_it_has_caused_that() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let folder = tempfile::tempdir().expect("a directory");
    let (api, project) = (
        cluster.primary.api(),
        Project {
            node: &cluster.primary,
            folder: folder.path(),
        },
    );
    // Each case has the tenants' schemas, the migration, whether the program always takes the last tenant, and the outcome.
    let cases = [
        ([USERS, USERS, USERS], ADD, true, false, Some(2)),
        ([CURRENT, USERS, USERS], ADD, true, false, Some(1)),
        ([USERS, USERS, CUSTOM], ADD, true, false, Some(2)),
        (
            [
                CURRENT,
                CURRENT,
                "CREATE TABLE users (id INTEGER PRIMARY KEY, email, own)",
            ],
            "ALTER TABLE users DROP email;",
            true,
            false,
            Some(2),
        ),
        (["SELECT 1", USERS, USERS], USERS, true, false, Some(0)),
        ([USERS, USERS, USERS], ADD, false, true, None),
        ([CURRENT, USERS, USERS], ADD, false, true, None),
        ([USERS, USERS, CUSTOM], ADD, false, true, Some(2)),
        ([CURRENT, CURRENT, CUSTOM], ADD, false, true, Some(2)),
    ];
    for (at, (schemas, sql, is_deaf, is_success, differing)) in cases.into_iter().enumerate() {
        let name = |tenant: usize| format!("t{at}-{tenant}");
        for (tenant, schema) in schemas.into_iter().enumerate() {
            api.create(&name(tenant)).await;
            api.query(&name(tenant), schema).ok().await;
        }
        // The SQL fails where it has run already, which is no failure of a migrator.
        let fixed = is_deaf.then(|| format!("TIDEMARK_DATABASE={}", name(2)));
        let shell = format!("{} '{}' shell", fixed.unwrap_or_default(), node_program());
        project.write("migrate.sh", &format!("echo '{sql}' | {shell}; true"));
        let line = format!("migrations run t{at}-* --json -- sh migrate.sh");
        let (has_succeeded, text) = project.run(&line).await;
        assert_eq!(has_succeeded, is_success, "{at}: {text}");
        assert_eq!(
            text.contains("DATABASE_URL"),
            differing.is_some(),
            "{at}: {text}"
        );
        let report = text.lines().next().expect("a report");
        let report: Value = serde_json::from_str(report).expect("JSON");
        let named = &report["other_schemas"][0]["databases"];
        assert_eq!(
            *named,
            json!(differing.map(|it| [name(it)])),
            "{at}: {text}"
        );
    }
    let text = project.ok("migrations run t7-* -- true").await;
    let named = "another schema than t7-0: t7-2\n  has another table users\n";
    assert!(text.starts_with(named), "{text}");
}
