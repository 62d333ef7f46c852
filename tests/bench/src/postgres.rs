//! The packaged PostgreSQL, under load from `pgbench` with prepared statements.
//!
//! It uses its default settings and the nodes' disk. It refuses to run as root, so root runs it as the package's user.

use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use tempfile::TempDir;

use crate::server::cpu_of_all;

/// Where packages put each version.
const VERSIONS: &str = "/usr/lib/postgresql";
/// The user that the package makes.
const USER: &str = "postgres";
/// The fraction of transactions whose latency is logged. Logging more would slow down `pgbench`.
const SAMPLED: &str = "0.1";
const START_WAIT: Duration = Duration::from_secs(30);

/// How clients reach the server.
#[derive(Clone, Copy)]
pub(crate) enum Transport {
    /// A Unix socket, which is its default on one machine.
    Socket,
    /// TCP on loopback, as they reach a node.
    Tcp,
}

/// A private PostgreSQL server, stopped when dropped.
pub(crate) struct Postgres {
    home: TempDir,
    programs: PathBuf,
    port: String,
    process: Child,
    /// The server's main process, whose children do the work.
    pid: u32,
    /// How `pgbench` sends statements.
    protocol: &'static str,
}

impl Postgres {
    /// Starts a server with the table of [`crate::cell::fill`]. Returns `None` if PostgreSQL is not installed.
    pub(crate) fn start(rows: u64) -> anyhow::Result<Option<Self>> {
        let Some(server) = Self::empty(&[])? else {
            return Ok(None);
        };
        server.run(&format!(
            "CREATE TABLE item(id INTEGER PRIMARY KEY, value INTEGER NOT NULL, note TEXT);
             INSERT INTO item SELECT i, i * 7, 'a note of some length on item ' || i FROM generate_series(1, {rows}) AS i;
             VACUUM ANALYZE"
        ))?;
        Ok(Some(server))
    }

    /// Starts a server without tables. Each setting is `name=value`. Returns `None` if PostgreSQL is not installed.
    pub(crate) fn empty(settings: &[&str]) -> anyhow::Result<Option<Self>> {
        let versions = std::fs::read_dir(VERSIONS).into_iter().flatten();
        let versions = versions.filter_map(|version| Some(version.ok()?.path().join("bin")));
        let Some(programs) = versions.filter(|path| path.join("pgbench").exists()).max() else {
            println!(
                "PostgreSQL is not installed here (`apt install postgresql`), and not compared.\n"
            );
            return Ok(None);
        };
        let initdb = as_user(&programs.join("initdb"));
        Self::made_by(initdb, programs, settings).map(Some)
    }

    /// Starts a streaming standby of this server.
    pub(crate) fn standby(&self, settings: &[&str]) -> anyhow::Result<Self> {
        let mut backup = self.client("pg_basebackup", Transport::Tcp);
        backup.args(["--write-recovery-conf", "--checkpoint=fast"]);
        Self::made_by(backup, self.programs.clone(), settings)
    }

    /// Starts a server on the data directory that `command` makes.
    fn made_by(mut command: Command, programs: PathBuf, settings: &[&str]) -> anyhow::Result<Self> {
        let home = tempfile::tempdir()?;
        std::fs::set_permissions(home.path(), PermissionsExt::from_mode(0o777))?;
        let data = home.path().join("data");
        output_of(command.arg("-D").arg(&data))?;
        let port = TcpListener::bind(("127.0.0.1", 0))?
            .local_addr()?
            .port()
            .to_string();
        let settings = ["max_connections=300"].iter().chain(settings);
        let process = as_user(&programs.join("postgres"))
            .arg("-D")
            .arg(&data)
            .args(["-h", "127.0.0.1", "-p", &port, "-k"])
            .arg(home.path())
            .args(settings.flat_map(|setting| ["-c", setting]))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let mut server = Self {
            home,
            programs,
            port,
            process,
            pid: 0,
            protocol: "prepared",
        };
        let begun = Instant::now();
        while !server.is_ready()? {
            anyhow::ensure!(begun.elapsed() < START_WAIT, "PostgreSQL does not start");
            std::thread::yield_now();
        }
        let pid = std::fs::read_to_string(data.join("postmaster.pid"))?;
        server.pid = pid.lines().next().unwrap_or("").parse()?;
        Ok(server)
    }

    /// Lets `pgbench` send statements as text. Only then can a variable be part of a name.
    pub(crate) fn unprepared(mut self) -> Self {
        self.protocol = "simple";
        self
    }

    /// Runs a script of `psql`. Each statement is a transaction.
    pub(crate) fn run(&self, script: &str) -> anyhow::Result<()> {
        self.run_together(&[script.to_owned()])
    }

    /// Runs each script on a connection of its own, all at once.
    pub(crate) fn run_together(&self, scripts: &[String]) -> anyhow::Result<()> {
        let run = |number: usize| {
            let file = self.home.path().join(format!("script-{number}.sql"));
            std::fs::write(&file, &scripts[number])?;
            let mut psql = self.client("psql", Transport::Socket);
            output_of(psql.args(["-q", "-v", "ON_ERROR_STOP=1", "-f"]).arg(file)).map(drop)
        };
        std::thread::scope(|threads| {
            let all = (0..scripts.len()).map(|number| threads.spawn(move || run(number)));
            let mut all = Vec::from_iter(all).into_iter();
            all.try_for_each(|thread| thread.join().expect("it does not panic"))
        })
    }

    /// Makes the tables of `pgbench`'s own transaction.
    pub(crate) fn fill_bank(&self, branches: u64) -> anyhow::Result<()> {
        let mut pgbench = self.client("pgbench", Transport::Socket);
        output_of(pgbench.args(["-iq", "-s", &branches.to_string()])).map(drop)
    }

    /// Runs a query that returns one number.
    pub(crate) fn number(&self, sql: &str) -> anyhow::Result<f64> {
        Ok(
            output_of(self.client("psql", Transport::Socket).args(["-Atc", sql]))?
                .trim()
                .parse()?,
        )
    }

    fn is_ready(&self) -> anyhow::Result<bool> {
        let asked = self
            .client("pg_isready", Transport::Socket)
            .stdout(Stdio::null())
            .status()?;
        Ok(asked.success())
    }

    fn client(&self, program: &str, by: Transport) -> Command {
        let host = match by {
            Transport::Socket => self.home.path(),
            Transport::Tcp => Path::new("127.0.0.1"),
        };
        let mut command = as_user(&self.programs.join(program));
        command
            .arg("-h")
            .arg(host)
            .args(["-p", &self.port, "-U", USER]);
        // The database is not passed with `-d`, which turns on debug output in pgbench.
        command.env("PGDATABASE", "postgres");
        command
    }

    /// Runs a `pgbench` transaction in a loop on each connection, for whole seconds. Returns requests per second, p50 and p99 in
    /// microseconds, and the server's CPU microseconds per request.
    pub(crate) fn round(
        &self,
        by: Transport,
        transaction: &str,
        connections: u64,
        duration: Duration,
    ) -> anyhow::Result<[f64; 4]> {
        let folder = tempfile::tempdir_in(self.home.path())?;
        std::fs::set_permissions(folder.path(), PermissionsExt::from_mode(0o777))?;
        let script = folder.path().join("script");
        std::fs::File::create(&script)?.write_all(transaction.as_bytes())?;
        let seconds = duration.as_secs().max(1).to_string();
        let cpu = cpu_of_all(self.pid)?;
        let output = self
            .client("pgbench", by)
            .args(["-n", "-M", self.protocol, "-T", &seconds, "-f"])
            .arg(&script)
            .args(["-c", &connections.to_string()])
            .args(["-j", &connections.min(2).to_string()])
            .args(["--log", "--sampling-rate", SAMPLED, "--log-prefix"])
            .arg(folder.path().join("times"))
            .output()?;
        let said = String::from_utf8_lossy(&output.stdout);
        let find = |before: &str| {
            let line = said.lines().find_map(|line| line.strip_prefix(before))?;
            line.split([' ', '/']).next()?.parse::<f64>().ok()
        };
        let found = find("tps = ").zip(find("number of transactions actually processed: "));
        let (rate, requests) = found.with_context(|| {
            let error = String::from_utf8_lossy(&output.stderr);
            format!("pgbench ended with {}: {said}{error}", output.status)
        })?;
        let mut micros = times(folder.path())?;
        micros.sort_by(f64::total_cmp);
        let at = |share: usize| micros.get(micros.len() * share / 100).copied();
        let cpu = (cpu_of_all(self.pid)? - cpu) * 1e6 / requests;
        Ok([rate, at(50).unwrap_or(0.0), at(99).unwrap_or(0.0), cpu])
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let data = self.home.path().join("data");
        let mut stop = as_user(&self.programs.join("pg_ctl"));
        let _ = output_of(stop.args(["stop", "-m", "immediate", "-D"]).arg(data));
        let _ = self.process.wait();
    }
}

/// Reads the transaction latencies from `pgbench`'s logs: the third field of each line.
fn times(folder: &Path) -> anyhow::Result<Vec<f64>> {
    let mut micros = Vec::new();
    for file in std::fs::read_dir(folder)? {
        let path = file?.path();
        if path.file_name().is_some_and(|name| name != "script") {
            let text = std::fs::read_to_string(path)?;
            let third = |line: &str| line.split(' ').nth(2)?.parse::<f64>().ok();
            micros.extend(text.lines().filter_map(third));
        }
    }
    Ok(micros)
}

fn as_user(program: &Path) -> Command {
    if rustix::process::geteuid().is_root() {
        let mut command = Command::new("runuser");
        command.args(["-u", USER, "--"]).arg(program);
        command.current_dir("/");
        command
    } else {
        Command::new(program)
    }
}

/// Runs a command, and returns its output.
fn output_of(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{command:?}: {error}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
