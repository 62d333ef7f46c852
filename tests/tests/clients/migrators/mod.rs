//! The manual's recipes for `migrations run`, with drizzle-kit and Alembic themselves. `TIDEMARK_ROUNDS` is the number of tenants.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use tidemark_client::{Client, NewDatabase};
use tidemark_protocol::Right;
use tidemark_tests::program::{self, Group, Ran};
use tidemark_tests::{Cells, Claims, SigningKey, rounds, wait};

use crate::npm_project::NpmProject;
use crate::{node_program, python};

const PAGE: &str = include_str!("../../../../docs/use/other-migrators.md");
/// The limits of a few runs of a migrator, and of a rollout to hundreds of tenants, on a busy machine.
const STEP_WAIT: Duration = Duration::from_secs(120);
const COMMAND_WAIT: Duration = Duration::from_secs(30 * 60);
const RUN: &str = "migrations run t-* --template template --allow-empty --concurrency 3 --json --";

/// A node that requires tokens, with an empty template, and the folder of a project.
struct Service {
    cells: Cells,
    client: Client,
    token: String,
    folder: PathBuf,
}

impl Service {
    async fn start(folder: &Path) -> Self {
        let key = SigningKey::generate();
        let [public, private] =
            ["keys.pem", "minting.key"].map(|it| folder.join(it).display().to_string());
        fs::write(&public, key.public_pem()).unwrap();
        fs::write(&private, key.private_pem()).unwrap();
        let flags = ["--token-key-file", &public, "--token-signing-key", &private];
        let cells = Cells::with_flags(node_program(), &[("ENAM", 1)], &flags).await;
        let token = key.sign(&Claims {
            tidemark: Some(Right::ALL.map(|right| (right, vec!["*".to_owned()])).into()),
            ..Claims::default()
        });
        let client = Client::builder(cells.voters[0][0].url())
            .token(&token)
            .build()
            .unwrap();
        client.create_database("template").await.unwrap();
        let folder = folder.to_owned();
        Self {
            cells,
            client,
            token,
            folder,
        }
    }

    /// Writes the block that follows the first mention of the file's name in the manual.
    fn write_recipe(&self, name: &str, path: &str) {
        let (_, rest) = PAGE.split_once(&format!(" `{name}`")).unwrap();
        let (_language, text) = rest.split("```").nth(1).unwrap().split_once('\n').unwrap();
        self.write(path, text);
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.folder.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn command(&self, migrator: &[&str]) -> Command {
        let mut command = Command::new(node_program());
        command
            .args(RUN.split(' '))
            .args(migrator)
            .current_dir(&self.folder);
        command.env("TIDEMARK_URL", self.cells.voters[0][0].url());
        command.env("TIDEMARK_TOKEN", &self.token);
        command
    }

    async fn run(&self, migrator: &[&str]) -> Ran {
        program::run(&mut self.command(migrator), COMMAND_WAIT)
            .await
            .unwrap()
    }

    async fn succeeds(&self, migrator: &[&str]) {
        let ran = self.run(migrator).await;
        assert!(ran.success(), "{}\n{}", ran.out, ran.err);
    }

    /// Runs the command, which must fail for `t-0` alone.
    async fn fails_for_the_first(&self, migrator: &[&str]) {
        let ran = self.run(migrator).await;
        let report: Value = serde_json::from_str(&ran.out).unwrap_or_else(|_| panic!("{ran:?}"));
        let [failed] = &report["others"].as_array().unwrap()[..] else {
            panic!("{report}");
        };
        assert!(
            !ran.success() && failed["databases"] == serde_json::json!(["t-0"]),
            "{report}"
        );
    }

    async fn sign_up(&self, name: &str) {
        let new = NewDatabase::named(name).template("template");
        self.client.create_database(new).await.unwrap();
    }

    async fn exec(&self, name: &str, sql: &str) {
        self.client.database(name).exec(sql).await.unwrap();
    }

    async fn count(&self, name: &str, rows: &str) -> i64 {
        let query = self
            .client
            .database(name)
            .prepare(format!("SELECT count(*) FROM {rows}"));
        query.first().await.unwrap().unwrap()
    }
}

const TWINS: &str = "INSERT INTO users (email) VALUES ('a@example.org'), ('a@example.org')";

#[tokio::test(flavor = "multi_thread")]
async fn drizzle_kit_leaves_none_behind_through_sign_ups_a_failure_and_a_kill() {
    const MIGRATE: [&str; 2] = ["node_modules/.bin/drizzle-kit", "migrate"];
    let Some(project) = NpmProject::open("tests/tests/clients/migrators", &["package.json"]).await
    else {
        return;
    };
    let service = Service::start(project.path()).await;
    service.write_recipe("drizzle.config.ts", "drizzle.config.ts");
    let generate = async |email: &str| {
        let table =
            format!("sqliteTable('users', {{ id: integer().primaryKey(), email: {email} }})");
        let imports = "import { integer, sqliteTable, text } from 'drizzle-orm/sqlite-core';";
        service.write(
            "schema.ts",
            &format!("{imports}\nexport const users = {table};"),
        );
        let mut command = Command::new(project.path().join(MIGRATE[0]));
        command.arg("generate").current_dir(project.path());
        let ran = program::run(&mut command, STEP_WAIT).await.unwrap();
        assert!(ran.success(), "{ran:?}");
    };
    generate("text()").await;
    service.succeeds(&MIGRATE).await;
    let tenants = rounds(4);
    for number in 0..tenants {
        service.sign_up(&format!("t-{number}")).await;
    }
    service.exec("t-0", TWINS).await;
    generate("text().unique()").await;

    let is_current = async |name: &str| service.count(name, "__drizzle_migrations").await == 2;
    let mut killed = service.command(&MIGRATE);
    let killed = Group::start(killed.stdout(Stdio::null()).stderr(Stdio::null())).unwrap();
    let mut signed_up = 0;
    let mut sign_up_until = async |name: &str| {
        let poll = async || {
            if signed_up < tenants / 10 + 2 {
                signed_up += 1;
                service.sign_up(&format!("t-new-{signed_up}")).await;
            }
            is_current(name).await.then_some(())
        };
        wait::until("the rollout has reached it", STEP_WAIT, poll).await;
    };
    sign_up_until("t-1").await;
    drop(killed);

    tokio::join!(
        service.fails_for_the_first(&MIGRATE),
        service.sign_up("t-late")
    );
    assert!(!is_current("t-0").await);
    service.exec("t-0", "DELETE FROM users WHERE id = 2").await;
    service.succeeds(&MIGRATE).await;
    let all = service.client.list_matching_databases("t-*").await.unwrap();
    assert!(all.len() > tenants + 1);
    for tenant in all {
        assert!(is_current(&tenant.name).await, "{}", tenant.name);
    }
    assert_eq!(service.count("t-0", "users").await, 1);
}

const FIRST_REVISION: &str = "
from alembic import op
revision, down_revision = 'first', None
def upgrade():
    op.execute('CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT)')
    op.execute('CREATE TABLE posts (author INTEGER REFERENCES users (id) ON DELETE CASCADE)')
";
const SECOND_REVISION: &str = "
from alembic import op
revision, down_revision = 'second', 'first'
def upgrade():
    op.execute('CREATE TABLE tags (name TEXT)')
    with op.batch_alter_table('users') as batch:
        batch.create_unique_constraint('one_email', ['email'])
";

#[tokio::test(flavor = "multi_thread")]
async fn alembic_rebuilds_a_table_whole_or_not_at_all_and_keeps_its_children() {
    let Some(python) = python::with("migrators/requirements.txt").await else {
        return;
    };
    let upgrade = [python.to_str().unwrap(), "-m", "alembic", "upgrade", "head"];
    let folder = tempfile::tempdir().unwrap();
    let service = Service::start(folder.path()).await;
    service.write("alembic.ini", "[alembic]\nscript_location = revisions\n");
    service.write_recipe("env.py", "revisions/env.py");
    service.write("revisions/versions/first.py", FIRST_REVISION);
    service.succeeds(&upgrade).await;
    for name in ["t-0", "t-1"] {
        service.sign_up(name).await;
        service
            .exec(name, &format!("{TWINS}; INSERT INTO posts VALUES (1)"))
            .await;
    }
    let mend = "DELETE FROM users WHERE id = 2";
    service.exec("t-1", mend).await;
    service.write("revisions/versions/second.py", SECOND_REVISION);

    service.fails_for_the_first(&upgrade).await;
    service.exec("t-0", mend).await;
    service.succeeds(&upgrade).await;
    for name in ["t-0", "t-1"] {
        assert_eq!(
            service
                .count(name, "alembic_version WHERE version_num = 'second'")
                .await,
            1
        );
        assert_eq!(service.count(name, "posts").await, 1);
    }
}

/// Alembic as its own manual sets it up, without our recipe's PRAGMA.
const PLAIN_ENVIRONMENT: &str = "
import os
from alembic import context
from sqlalchemy import create_engine
url = 'sqlite+libsql://' + os.environ['DATABASE_URL'].split('://')[1]
with create_engine(url, connect_args={'auth_token': os.environ['DATABASE_AUTH_TOKEN']}).connect() as connection:
    context.configure(connection=connection, render_as_batch=True)
    with context.begin_transaction():
        context.run_migrations()
";

#[tokio::test(flavor = "multi_thread")]
async fn drop_protection_refuses_only_the_rebuild_of_alembic_that_loses_rows() {
    let Some(python) = python::with("migrators/requirements.txt").await else {
        return;
    };
    let upgrade = [python.to_str().unwrap(), "-m", "alembic", "upgrade", "head"];
    let folder = tempfile::tempdir().unwrap();
    let service = Service::start(folder.path()).await;
    service.write("alembic.ini", "[alembic]\nscript_location = revisions\n");
    service.write("revisions/env.py", PLAIN_ENVIRONMENT);
    service.write("revisions/versions/first.py", FIRST_REVISION);
    service.succeeds(&upgrade).await;
    // Only the first has protection and rows to lose.
    for (name, is_protected, has_posts) in [
        ("t-0", true, true),
        ("t-1", true, false),
        ("t-2", false, true),
    ] {
        service.sign_up(name).await;
        let rows = format!(
            "INSERT INTO users VALUES (1, 'a'); INSERT INTO posts SELECT 1 WHERE {has_posts}"
        );
        service.exec(name, &rows).await;
        if !is_protected {
            service
                .client
                .set_drop_protection(name, false)
                .await
                .unwrap();
        }
    }
    service.write("revisions/versions/second.py", SECOND_REVISION);
    service.fails_for_the_first(&upgrade).await;
    assert_eq!(service.count("t-0", "posts").await, 1);
    assert_eq!(service.count("t-2", "posts").await, 0);

    // Alembic creates tables outside of its transaction.
    service
        .exec("t-0", "DROP TABLE _alembic_tmp_users; DROP TABLE tags")
        .await;
    service.write_recipe("env.py", "revisions/env.py");
    service.succeeds(&upgrade).await;
    assert_eq!(service.count("t-0", "posts").await, 1);
}
