//! Commands on all tenants of one voter: a migration beside another tenant's requests, a query, first uses, and the collection of usage.

mod faults;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tempfile::TempDir;
use tidemark_client::{Client, Database, NewDatabase};
use tidemark_protocol::Right;
use tidemark_tests::{Bound, Cells, Claims, Confined, Node, SigningKey};
use tokio::process::Command;
use tokio::time::sleep;

use crate::server::{node_program, peak_mib};
use crate::table::Table;

const AT_ONCE: usize = 16;
const PATIENCE: Duration = Duration::from_secs(120);
const FIRST_USES: usize = 200;
/// The other tenant pauses this long after each read and write.
const PAUSE: Duration = Duration::from_millis(5);
const INIT: &str = "CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT, plan TEXT);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200)
    INSERT INTO users SELECT i, i || '@example.com', 'free' FROM n;";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Databases of 200 rows.
    #[arg(long, default_value = "10000")]
    tenants: usize,
    /// Memory of the voter. Bounding it needs root.
    #[arg(long, default_value = "512")]
    mib: u64,
    /// Databases that are migrated at a time.
    #[arg(long, default_value = "16")]
    concurrency: u16,
    /// Measure nothing. Migrate on two cells while leaders and the command are killed, and check every database.
    #[arg(long)]
    faults: bool,
}

/// A folder of migrations, and what commands need to reach the cluster.
struct Project {
    folder: TempDir,
    url: String,
    token: Option<String>,
}

impl Project {
    /// Creates the template with the first migration, and then the tenants, in all cells by turns.
    async fn begin(cells: &Cells, token: Option<String>, tenants: usize) -> anyhow::Result<Self> {
        let url = Vec::from_iter(cells.nodes().map(Node::url)).join(",");
        let project = Self {
            folder: tempfile::tempdir()?,
            url,
            token,
        };
        std::fs::create_dir(project.folder.path().join("migrations"))?;
        project.add("1_init.sql", INIT)?;
        let client = project.client(project.token.as_deref())?;
        client.create_database("template").await?;
        project.run("migrations apply template", &[]).await?;
        let create = async |number: usize| {
            let cell = (number % cells.voters.len()).to_string().parse()?;
            let new = NewDatabase::named(format!("tenant-{number}"))
                .template("template")
                .cell(cell);
            client.create_database(new).await?;
            anyhow::Ok(())
        };
        stream::iter(0..tenants)
            .map(create)
            .buffer_unordered(AT_ONCE)
            .try_collect::<()>()
            .await?;
        Ok(project)
    }

    fn add(&self, name: &str, sql: &str) -> anyhow::Result<()> {
        Ok(std::fs::write(
            self.folder.path().join(Path::new("migrations")).join(name),
            sql,
        )?)
    }

    fn client(&self, token: Option<&str>) -> anyhow::Result<Client> {
        let mut urls = self.url.split(',');
        let first = Client::builder(urls.next().unwrap_or_default()).deadline(PATIENCE);
        let builder = urls.fold(first, |builder, url| builder.url(url));
        Ok(token
            .into_iter()
            .fold(builder, |builder, token| builder.token(token))
            .build()?)
    }

    /// The words of `line` are separated by spaces. `more` may have spaces in them.
    fn command(&self, line: &str, more: &[&str]) -> anyhow::Result<Command> {
        let mut command = Command::new(node_program()?);
        command
            .args(line.split(' '))
            .args(more)
            .env("TIDEMARK_URL", &self.url);
        command.envs(self.token.iter().map(|token| ("TIDEMARK_TOKEN", token)));
        command.current_dir(self.folder.path()).kill_on_drop(true);
        Ok(command)
    }

    async fn run(&self, line: &str, more: &[&str]) -> anyhow::Result<String> {
        let output = self.command(line, more)?.output().await?;
        ensure!(output.status.success(), "{line}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    if args.faults {
        return faults::run(args.tenants).await;
    }
    let confined = Confined::new(&node_program()?, Bound::Memory(args.mib << 20));
    let confined = confined.context("bound the memory of a process")?;
    let (key, keys) = (SigningKey::generate(), tempfile::NamedTempFile::new()?);
    std::fs::write(&keys, key.public_pem())?;
    let flags = ["--token-key-file", &keys.path().display().to_string()];
    let mut cells = Cells::with_flags(&confined.program(), &[("ENAM", 1)], &flags).await;
    let all = Claims {
        tidemark: Some(Right::ALL.map(|right| (right, vec!["*".to_owned()])).into()),
        ..Claims::default()
    };
    let project = Project::begin(&cells, Some(key.sign(&all)), args.tenants).await?;
    let client = project.client(project.token.as_deref())?;
    client
        .create_database(NewDatabase::named("other").template("template"))
        .await?;
    let other = client.database("other");
    project.add("2_phone.sql", "ALTER TABLE users ADD COLUMN phone TEXT")?;

    let voter = &mut cells.voters[0][0];
    let mut table = Table::begin(
        "what | seconds | most memory, MiB | another tenant's p99, ms: reads | writes",
    );
    let count = [
        "SELECT count(*) AS n FROM users",
        "--combine",
        "SELECT sum(n) FROM results",
    ];
    for (what, line, more) in [
        ("nothing", "", &[][..]),
        (
            "a migration",
            "migrations apply tenant-* --template template --concurrency",
            &[args.concurrency.to_string().as_str()],
        ),
        ("a query", "query tenant-*", &count),
        ("collecting usage and sizes", "usage collect", &[]),
        ("erasing one", "db erase tenant-0", &[]),
    ] {
        // After a start, all databases sleep.
        voter.stop().await;
        voter.start();
        voter.ready_within(PATIENCE).await;
        let work = async {
            match line {
                "" => sleep(Duration::from_secs(20)).await,
                _ => _ = project.run(line, more).await?,
            }
            Ok(())
        };
        table.line(what, beside_requests(voter, &other, work)).await;
    }
    let newcomers = project.client(Some(
        &key.sign_with(&all, &[("template", "template".into())]),
    ))?;
    let mut times = Vec::new();
    for number in 0..FIRST_USES {
        let began = Instant::now();
        newcomers
            .database(format!("new-{number}"))
            .prepare("SELECT count(*) FROM users")
            .run()
            .await?;
        times.push(began.elapsed());
    }
    let mut first_uses = Table::begin("what | p50, ms | p99, ms");
    let figures = format!(
        "{:.1} | {:.1}",
        percentile_ms(&mut times, 50),
        percentile_ms(&mut times, 99)
    );
    first_uses.line("a first use", async { Ok(figures) }).await;
    table.end()
}

/// Times `work` while another tenant reads and writes.
async fn beside_requests(
    voter: &Node,
    other: &Database,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<String> {
    let (mut reads, mut writes) = (Vec::new(), Vec::new());
    let requests = async {
        loop {
            for (sql, times) in [
                ("SELECT plan FROM users WHERE id = 7", &mut reads),
                (
                    "UPDATE users SET plan = hex(randomblob(4)) WHERE id = 7",
                    &mut writes,
                ),
            ] {
                let began = Instant::now();
                other.prepare(sql).run().await?;
                times.push(began.elapsed());
            }
            sleep(PAUSE).await;
        }
    };
    let began = Instant::now();
    tokio::select! {
        done = work => done?,
        failed = requests => return failed,
    }
    let (seconds, mib) = (began.elapsed().as_secs_f64(), peak_mib(voter.pid())?);
    Ok(format!(
        "{seconds:.1} | {mib:.0} | {:.1} | {:.1}",
        percentile_ms(&mut reads, 99),
        percentile_ms(&mut writes, 99)
    ))
}

fn percentile_ms(times: &mut [Duration], percent: usize) -> f64 {
    times.sort_unstable();
    times
        .get(times.len() * percent / 100)
        .map_or(f64::NAN, |it| it.as_secs_f64() * 1000.0)
}
