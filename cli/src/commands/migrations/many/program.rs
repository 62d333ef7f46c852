//! `migrations run` starts another tool's migrator once for each database of a pattern.
//!
//! The program gets its database through the environment alone, so no name becomes part of a command line. It never sees this
//! command's own token or key. The tool keeps its own table of migrations, so an interrupted command can simply be run again.

mod drift;

use std::collections::VecDeque;
use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use serde::Deserialize;
use serde_json::json;
use tidemark_client::{Client, MatchedDatabase, NodeClient};
use tidemark_gateway::SigningKey;
use tidemark_gateway::access::Claims;
use tidemark_host::SystemClock;
use tidemark_protocol::Right;
use tidemark_protocol::env::Clock as _;
use tidemark_protocol::pattern::NamePattern;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::{ManyArgs, RolloutArgs, Tenants};
use crate::access::{NodeArgs, Nodes};
use crate::commands::migrations::RESPONSE_TIMEOUT;
use crate::commands::token::random_hex;
use crate::output::counted;
use crate::terminal::{self, note};

/// The variables that get the database's URL for libSQL's clients, and those that get its token. Turso's guides use the second ones.
const URL_VARIABLES: [&str; 2] = ["DATABASE_URL", "TURSO_DATABASE_URL"];
const TOKEN_VARIABLES: [&str; 3] = ["DATABASE_AUTH_TOKEN", "TURSO_AUTH_TOKEN", "TIDEMARK_TOKEN"];
/// A token outlasts `--timeout` by this much, in case the clocks differ.
const TOKEN_MARGIN: Duration = Duration::from_secs(300);
/// An error shows so many of the last bytes of each of the program's two outputs.
const OUTPUT_BYTES_MAX: usize = 2000;
/// How long a node may take to say that it is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args, Debug)]
pub(in super::super) struct Args {
    /// The databases, such as 'tenant-*'
    pattern: NamePattern,
    /// The migrator and its arguments, after `--`. It finds its database in DATABASE_URL and DATABASE_AUTH_TOKEN
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    program: Vec<OsString>,
    /// Sign each database's token with this private key [default: the cluster mints them]
    #[arg(long, env = "TIDEMARK_TOKEN_KEY", value_name = "FILE")]
    key: Option<PathBuf>,
    /// How long the program may take for one database
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    nodes: NodeArgs,
    #[command(flatten)]
    rollout: RolloutArgs,
    #[command(flatten)]
    many: ManyArgs,
}

struct Migrator<'a> {
    args: &'a Args,
    client: &'a Client,
    nodes: Nodes,
    key: Option<SigningKey>,
}

#[derive(Deserialize)]
struct Minted {
    jwt: String,
}

pub(in super::super) async fn run(args: Args) -> anyhow::Result<()> {
    let client = &args.nodes.client(RESPONSE_TIMEOUT)?;
    let migrator = Migrator {
        nodes: args.nodes.resolve()?,
        key: args.key.as_deref().map(SigningKey::read).transpose()?,
        args: &args,
        client,
    };
    let tenants = Tenants::list(client, args.pattern.clone(), &args.many).await?;
    if !args.json {
        note!(
            "{} of '{}'",
            counted(tenants.matched as u64, "database"),
            args.pattern
        );
    }
    let canaries = tenants.canaries(&args.rollout)?;
    let migrate = async |database: &MatchedDatabase| migrator.migrate(database).await;
    // All schemas are read before the first program and after the last, because a program may migrate another database than its own.
    let before = drift::read(&tenants.without_retries(), &tenants.databases).await;
    let rollout = tenants.roll_out(&args.rollout, &canaries, &migrate).await?;

    let (outcomes, above_limit) = (&rollout.outcomes, rollout.warn_above_limit(client).await);
    let changed = outcomes.done().filter(|(_, is_new)| **is_new).count();
    let unchanged = outcomes.done().count() - changed;
    let done = Vec::from_iter(outcomes.done().map(|(it, _)| it.clone()));
    let after = drift::read(&tenants, &done).await;
    let groups = drift::groups(&after);
    let report = match args.json {
        true => json!({
            "pattern": args.pattern.to_string(),
            "databases": outcomes.len(),
            "new_schema": changed,
            "same_schema": unchanged,
            "above_size_limit": above_limit,
            "other_schemas": groups,
            "others": outcomes.unfinished_as_json(),
        })
        .to_string(),
        false => {
            String::from_iter(groups.iter().map(ToString::to_string))
                + &outcomes.report(&format!(
                    "{changed} with a new schema, {unchanged} with the same"
                ))
        }
    };
    writeln!(terminal::stdout(), "{report}")?;
    rollout.finish()?;
    ensure!(
        !drift::is_uneven(&before, &after),
        "the program has not migrated all databases alike, although it reported success. Make sure that it takes its database from \
         DATABASE_URL, and run it again. Leave out databases that are meant to differ with --except"
    );
    ensure!(
        after.count_left() == 0,
        "the program has run, but some schemas could not be compared, so run it again:\n{}",
        after.describe_unfinished().trim_end()
    );
    if !groups.is_empty() {
        note!(
            "warning: the schemas differ. If they should not, make sure that the program takes its database from DATABASE_URL"
        );
    }
    Ok(())
}

impl Migrator<'_> {
    /// Runs the program for one database, and returns whether its schema has changed.
    async fn migrate(&self, database: &MatchedDatabase) -> anyhow::Result<bool> {
        let uuid = database.uuid.to_string();
        let connection = self.client.database(&uuid);
        let schema_version = async || {
            connection
                .prepare("PRAGMA schema_version")
                .first::<i64>()
                .await
        };
        // These reads fail while the database is being created or has no leader. It is then tried again, and does not count as failed.
        let before = schema_version().await?;
        let node = self.ready_node().await?;
        let token = self.token(&node, database).await?;
        let ran = self.run_program(&node, database, &token).await;
        let after = schema_version().await?;
        if ran.is_err() {
            node.ready()
                .await
                .context("the node went away while the program ran")?;
        }
        ran.map(|()| before != after)
    }

    /// Returns the first of the given nodes that is ready.
    async fn ready_node(&self) -> anyhow::Result<NodeClient> {
        let (last, others) = self.nodes.urls.split_last().expect("there is a node");
        for url in others {
            let node = self.nodes.access.node(url)?;
            if matches!(timeout(READY_TIMEOUT, node.ready()).await, Ok(Ok(()))) {
                return Ok(node);
            }
        }
        self.nodes.access.node(last)
    }

    /// Returns a token for this database alone. It has the right `administer`, so that it reaches a suspended or a full database.
    async fn token(&self, node: &NodeClient, database: &MatchedDatabase) -> anyhow::Result<String> {
        let (uuid, seconds) = (
            database.uuid,
            self.args.timeout.saturating_add(TOKEN_MARGIN).as_secs(),
        );
        if let Some(key) = &self.key {
            let now = SystemClock.unix_ms() / 1000;
            let rights = [Right::Schema, Right::Administer];
            let claims = Claims {
                sub: Some(database.name.clone()),
                jti: Some(random_hex()),
                iat: Some(now),
                exp: Some(now.saturating_add(seconds)),
                tidemark: Some(rights.map(|right| (right, vec![uuid.to_string()])).into()),
                ..Claims::default()
            };
            return Ok(key.sign_with(&claims, &[]));
        }
        if !self.nodes.access.has_token_for(node.url()) {
            return Ok(String::new());
        }
        let path = format!(
            "/v1/databases/{uuid}/auth/tokens?authorization=migration&expiration={seconds}s"
        );
        let minted = node.post_json::<Minted>(&path, &json!({})).await;
        Ok(minted
            .context("mint a token for the program (or give --key)")?
            .jwt)
    }

    async fn run_program(
        &self,
        node: &NodeClient,
        database: &MatchedDatabase,
        token: &str,
    ) -> anyhow::Result<()> {
        let (program, arguments) = self.args.program.split_first().expect("it is required");
        let url = format!("{}/db/{}/", node.url().trim_end_matches('/'), database.uuid);
        let mut watchdog = start_watchdog().context("start sh, which watches the program")?;
        let group = watchdog.id().context("sh has ended at once")?;
        let mut command = Command::new(program);
        command
            .args(arguments)
            .envs(URL_VARIABLES.map(|name| (name, &url)))
            .envs(TOKEN_VARIABLES.map(|name| (name, token)))
            .env("TIDEMARK_URL", node.url())
            .env("TIDEMARK_DATABASE", &database.name)
            .env_remove("TIDEMARK_TOKEN_KEY")
            .env_remove("TIDEMARK_CLUSTER_SECRET")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(group.cast_signed());
        if token.is_empty() {
            command.env_remove("TIDEMARK_TOKEN");
        }
        let name = program.display();
        let mut child = command.spawn().with_context(|| format!("start {name}"))?;
        let (out, err) = (
            last_output(child.stdout.take()),
            last_output(child.stderr.take()),
        );
        let ended = timeout(self.args.timeout, async {
            tokio::join!(child.wait(), out, err)
        });
        let ended = ended.await;
        // Waiting closes the watchdog's input, so nothing of the program runs afterwards.
        watchdog.wait().await.context("wait for sh")?;
        let (status, out, err) = ended.map_err(|_| {
            let limit = humantime::format_duration(self.args.timeout);
            anyhow!("{name} did not end within {limit}, and was killed: raise --timeout")
        })?;
        let status = status.with_context(|| format!("wait for {name}"))?;
        if status.success() {
            return Ok(());
        }
        let mut output = readable(&format!("{out}\n{err}"));
        if !token.is_empty() {
            output = output.replace(token, "TOKEN");
        }
        bail!("{name} ended with {status}{output}")
    }
}

/// Starts a process group that is killed once its input closes. That also happens if this command is killed, so neither a migrator
/// nor its children can go on beside the next run.
fn start_watchdog() -> std::io::Result<Child> {
    let mut command = Command::new("sh");
    command
        .args(["-c", "read -r _; kill -s KILL 0"])
        .process_group(0);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command.spawn()
}

/// Reads an output to its end, and returns its last whole lines.
async fn last_output(pipe: Option<impl AsyncRead + Unpin>) -> String {
    let (mut kept, mut buffer, mut is_cut) = (VecDeque::<u8>::new(), [0; 1024], false);
    if let Some(mut pipe) = pipe {
        while let Ok(count @ 1..) = pipe.read(&mut buffer).await {
            kept.extend(&buffer[..count]);
            is_cut |= kept.len() > OUTPUT_BYTES_MAX;
            kept.drain(..kept.len().saturating_sub(OUTPUT_BYTES_MAX));
        }
    }
    let text = String::from_utf8_lossy(kept.make_contiguous()).into_owned();
    // A part of a line could have a part of the token.
    match text.split_once(['\n', ' ']).filter(|_| is_cut) {
        Some((_, rest)) => rest.to_owned(),
        None => text,
    }
}

/// Indents a program's output, without colours and spinners, so that equal failures are reported together.
fn readable(output: &str) -> String {
    let mut parts = output.split('\x1b');
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|it: char| it.is_ascii_alphabetic());
        // `G` moves the cursor to the beginning of the line, which a spinner then overwrites.
        match end.map(|at| part.split_at(at + 1)) {
            Some((code, rest)) if code.ends_with('G') => plain.extend(["\r", rest]),
            Some((_, rest)) => plain.push_str(rest),
            None => {}
        }
    }
    let shown = plain
        .lines()
        .filter_map(|line| line.rsplit('\r').find(|it| !it.trim().is_empty()));
    shown
        .flat_map(|line| {
            [
                "\n    ".to_owned(),
                terminal::escape_line(line.trim_end()).to_string(),
            ]
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_loses_its_colours_and_keeps_the_last_state_of_a_spinner() {
        let output = "\x1b[?25l[-] working\x1b[2K\x1b[1G[/] working\x1b[2K\x1b[1G\x1b[31mError\x1b[0m: no table\r\n\n  at line 3\n";
        assert_eq!(readable(output), "\n    Error: no table\n      at line 3");
    }
}
