//! One node: a process with a data directory, an address and a log.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tidemark_encryption::{EncryptedDisk, NodeKeys, WrappedKey};
use tidemark_host::DiskPath;

use crate::api::Api;
use crate::points::{self, Point};
use crate::port::free_address;
use crate::wait;

/// Lines of a node's log that a failed test prints.
const LOG_LINES_SHOWN: usize = 60;
/// The signal that ends a process when it aborts.
const SIGABRT: i32 = 6;
/// The environment variable that gives one encryption key to all nodes and commands of a run.
const KEY_VARIABLE: &str = "TIDEMARK_DATA_KEY_FILE";
const ENCRYPTED_HEADER_BYTES: usize = 4096;
/// What nodes log.
const LOG_FILTER: &str = "info,openraft=warn";

/// A node, running or not. It keeps its address and its directory over restarts.
#[derive(Debug)]
pub struct Node {
    name: String,
    program: PathBuf,
    arguments: Vec<String>,
    /// Environment variables, applied from the next start on.
    pub variables: Vec<(String, String)>,
    directory: PathBuf,
    address: SocketAddr,
    /// The file of root certificates that clients trust. `None` if the node uses plain HTTP.
    roots: Option<PathBuf>,
    /// The token that the node requires of its clients, if any.
    token: Option<String>,
    process: Option<Child>,
    /// The standard input, from which the node reads fail points.
    stdin: Option<ChildStdin>,
    running: Running,
}

/// A node's current process, for a thread that measures it while the test kills and restarts it.
#[derive(Clone, Debug, Default)]
pub struct Running(Arc<AtomicU32>);

impl Running {
    /// The process now, if there is one.
    pub fn pid(&self) -> Option<u32> {
        Some(self.0.load(Ordering::Relaxed)).filter(|pid| *pid != 0)
    }

    fn set(&self, pid: Option<u32>) {
        self.0.store(pid.unwrap_or(0), Ordering::Relaxed);
    }
}

impl Node {
    /// A node that is not started yet. `directory` gets its data and, beside it, its log.
    pub fn new(name: &str, program: &Path, directory: &Path, arguments: Vec<String>) -> Self {
        // Install the TLS provider, for tests that build their own HTTP client.
        tidemark_net::install_crypto_provider();
        Self {
            name: name.to_owned(),
            program: program.to_owned(),
            arguments,
            variables: Vec::new(),
            directory: directory.to_owned(),
            address: free_address(),
            roots: None,
            token: None,
            process: None,
            stdin: None,
            running: Running::default(),
        }
    }

    /// Replaces the command line arguments, which may depend on the addresses of other nodes.
    pub fn set_arguments(&mut self, arguments: Vec<String>) {
        self.arguments = arguments;
    }

    /// Makes clients connect with TLS, trusting the root certificates in this file.
    pub(crate) fn encrypt(&mut self, roots: PathBuf) {
        self.roots = Some(roots);
    }

    /// Sets `arguments`, which must enable TLS, and makes clients trust the root certificates in `roots`.
    pub fn secure(&mut self, arguments: Vec<String>, roots: PathBuf) {
        self.set_arguments(arguments);
        self.encrypt(roots);
    }

    /// Sets the address on which the node listens from its next start on.
    pub fn set_address(&mut self, address: SocketAddr) {
        self.address = address;
    }

    /// Sets the program that the node runs from its next start on.
    pub fn set_program(&mut self, program: &Path) {
        program.clone_into(&mut self.program);
    }

    /// Appends command line arguments.
    pub fn add_arguments(&mut self, words: impl IntoIterator<Item = String>) {
        self.arguments.extend(words);
    }

    /// Makes the node require this token from its next start on. [`Node::api`] then presents it.
    pub fn require_token(&mut self, token: &str) {
        self.add_arguments([format!("--token={token}")]);
        self.token = Some(token.to_owned());
    }

    /// Where [`Node::give_key`] puts its key.
    pub fn key_file(&self) -> PathBuf {
        self.directory.join("data.key")
    }

    /// Makes the node encrypt its directory from its next start on, unless it has a key already.
    pub fn give_key(&mut self) {
        if self.key().is_some() {
            return;
        }
        std::fs::create_dir_all(&self.directory).expect("make the node's directory");
        let key = format!("{:064x}\n", fastrand::u128(..));
        std::fs::write(self.key_file(), key).expect("write the node's key");
        self.add_arguments([format!("--data-key-file={}", self.key_file().display())]);
    }

    fn key(&self) -> Option<PathBuf> {
        let own = Some(self.key_file()).filter(|it| it.exists());
        own.or_else(|| std::env::var_os(KEY_VARIABLE).map(PathBuf::from))
    }

    /// Returns the decrypted content of one of the node's files, and the offset at which it starts in the file.
    pub fn read_file(&self, path: &Path) -> std::io::Result<(Vec<u8>, usize)> {
        let Some(key) = self.key() else {
            return Ok((std::fs::read(path)?, 0));
        };
        let keys = NodeKeys::parse(&std::fs::read_to_string(key)?).expect("the node's key");
        let identity = std::fs::read_to_string(self.data().join("node.toml"))?;
        let wrapped = (identity.lines())
            .find_map(|line| line.strip_prefix("wrapped-key")?.split('"').nth(1))
            .expect("the directory is encrypted");
        let key = keys
            .unwrap_key(&WrappedKey(wrapped.to_owned()))
            .expect("the key opens the directory");
        let data = EncryptedDisk::over(&DiskPath::system(self.data()), &key);
        let content = data.with_path(path).read()?;
        Ok((content, ENCRYPTED_HEADER_BYTES))
    }

    /// Kills the node, and starts it with a key. Waits until it has encrypted its directory and is ready.
    pub async fn restart_with_key(&mut self) {
        self.give_key();
        self.kill_and_restart().await;
    }

    /// The node's name in messages.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The node's listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The node's base URL.
    pub fn url(&self) -> String {
        let scheme = if self.roots.is_some() {
            "https"
        } else {
            "http"
        };
        format!("{scheme}://{}", self.address)
    }

    /// A plain HTTP client of the node.
    pub fn api(&self) -> Api {
        let api = match &self.roots {
            Some(roots) => Api::with_roots(&self.url(), roots),
            None => Api::of_node(&self.url()),
        };
        api.with_token(self.token.clone())
    }

    /// Runs a command of the program in `directory`, against this node.
    pub async fn command(&self, directory: &Path, words: &[&str]) -> Output {
        let mut command = tokio::process::Command::new(&self.program);
        command.args(words).args(["--url", &self.url()]);
        let output = command.current_dir(directory).output().await;
        output.expect("run the program")
    }

    /// The root certificates that a client must trust, in PEM.
    pub(crate) fn roots(&self) -> Option<Vec<u8>> {
        let roots = self.roots.as_ref()?;
        Some(std::fs::read(roots).expect("read the authorities"))
    }

    /// The node's data directory.
    pub fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// The file of a database on this node.
    pub fn database_file(&self, uuid: &str) -> PathBuf {
        self.data().join("databases").join(uuid).join("main.db")
    }

    /// Starts the process. Panics if it runs.
    pub fn start(&mut self) {
        assert!(self.process.is_none(), "{} runs already", self.name);
        std::fs::create_dir_all(&self.directory).expect("make the node's directory");
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log_path())
            .expect("open the node's log");
        let mut command = Command::new(&self.program);
        command
            .args(&self.arguments)
            .args(["--listen", &self.address.to_string(), "--log", LOG_FILTER])
            .arg("--data")
            .arg(self.data())
            .envs(self.variables.iter().cloned())
            .stdin(Stdio::piped())
            .env(points::VARIABLE, points::STDIN)
            .stdout(log.try_clone().expect("a second handle of the log"))
            .stderr(log);
        // Do not inherit the developer's `TIDEMARK_*` settings, except the key for all nodes.
        let is_foreign = |name: &str| name.starts_with("TIDEMARK_") && name != KEY_VARIABLE;
        for (variable, _) in std::env::vars().filter(|(name, _)| is_foreign(name)) {
            command.env_remove(variable);
        }
        let mut process = command.spawn().expect("start the node's process");
        self.stdin = process.stdin.take();
        self.running.set(Some(process.id()));
        self.process = Some(process);
    }

    /// Sets a fail point from the next start on, before the node does anything.
    pub fn set_point_at_start(&mut self, point: &Point) {
        let mut variables = self.variables.iter_mut();
        match variables.find(|(name, _)| name == points::AT_START) {
            Some((_, lines)) => lines.push_str(&format!("\n{point}")),
            None => (self.variables).push((points::AT_START.to_owned(), point.to_string())),
        }
    }

    /// Sets a fail point in the running process. Waits until the process has confirmed that, or has crashed.
    pub async fn set_point(&mut self, point: &Point) {
        let ack_line = points::ack_line(point);
        let times = |log: String| log.lines().filter(|line| *line == ack_line).count();
        let before = times(self.log());
        let stdin = self.stdin.as_mut().expect("a running node");
        writeln!(stdin, "{point}").expect("tell a running node");
        wait::soon("a node hears what it is told", async || {
            (times(self.log()) > before || self.ended().is_some()).then_some(())
        })
        .await;
    }

    /// Waits until the process has crashed at this point.
    pub async fn dies_at(&mut self, name: &str, deadline: Duration) {
        let what = format!("{} dies at {name}", self.name);
        let ended = wait::until(&what, deadline, async || self.ended()).await;
        self.kill();
        assert_eq!(ended.signal(), Some(SIGABRT), "{}: {ended}", self.name);
        let log = self.log();
        let last = log
            .lines()
            .rev()
            .find(|line| line.contains("the process ends at"));
        assert_eq!(last, Some(&*points::crash_line(name)), "{}", self.name);
        eprintln!("died at {name}");
    }

    /// Saves a copy of the node's files. The log is copied last, because it must never be behind the databases.
    pub fn save_disk(&self) {
        let kept = self.kept();
        std::fs::create_dir_all(&kept).expect("make a directory for the copy");
        for part in ["databases", "."] {
            let from = self.data().join(part);
            // Use `cp`, which tolerates files that appear or vanish meanwhile.
            let result = Command::new("cp").arg("-an").arg(from).arg(&kept).output();
            result.expect("run cp");
        }
    }

    /// Restores a stopped node's files from `save_disk`, as if no later write had reached the disk.
    pub fn roll_back_disk(&self) {
        self.lose_disk();
        std::fs::rename(self.kept(), self.data()).expect("put the copy in place");
    }

    fn kept(&self) -> PathBuf {
        self.directory.join("kept")
    }

    /// Deletes a stopped node's data directory.
    pub fn lose_disk(&self) {
        assert!(self.process.is_none(), "{} runs", self.name);
        std::fs::remove_dir_all(self.data()).expect("remove a node's files");
    }

    /// Waits until the node reports that it is ready. Panics if it exits instead.
    pub async fn ready(&mut self) {
        self.ready_within(wait::SOON).await;
    }

    /// Like [`Node::ready`], with this deadline.
    pub async fn ready_within(&mut self, deadline: Duration) {
        let api = self.api();
        let name = self.name.clone();
        wait::until(&format!("{name} is ready"), deadline, async || {
            if let Some(status) = self.ended() {
                panic!("{name} ended with {status} instead of getting ready");
            }
            (api.get("/ready").await.ok()?.status == 200).then_some(())
        })
        .await;
    }

    /// The process id. Panics if the node is not running.
    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("a running node").id()
    }

    /// Returns a handle that tracks the node's process id across restarts.
    pub fn running(&self) -> Running {
        self.running.clone()
    }

    /// The exit status, if the process ended by itself.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.process
            .as_mut()
            .and_then(|process| process.try_wait().expect("look at a process"))
    }

    /// `kill -9`, and waits until it is gone.
    pub fn kill(&mut self) {
        self.running.set(None);
        if let Some(mut process) = self.process.take() {
            process.kill().expect("kill the node's process");
            process.wait().expect("wait for the node's process");
        }
    }

    /// Pauses the process with SIGSTOP.
    pub fn freeze(&self) {
        let pid = Pid::from_child(self.process.as_ref().expect("a running node"));
        // `signal` would take milliseconds, in which the node may answer the request at which a test aims.
        kill_process(pid, Signal::STOP).expect("send SIGSTOP");
        // Wait for the stop: other threads keep running until the one that gets the signal is scheduled.
        let states = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        retry_on_intr(|| waitid(WaitId::Pid(pid), states)).expect("wait for the node to stop");
    }

    /// Resumes the process with SIGCONT.
    pub fn thaw(&self) {
        signal(self.pid(), "CONT");
    }

    /// Sends SIGTERM, waits until the process exits, and asserts that it succeeded.
    pub async fn stop(&mut self) {
        if self.process.is_some() {
            self.ask_to_stop();
        }
        self.stopped().await;
    }

    /// Sends SIGTERM.
    pub fn ask_to_stop(&self) {
        signal(self.pid(), "TERM");
    }

    /// Waits until a process that was asked to stop exits, and asserts that it succeeded. Does nothing if there is no process.
    pub async fn stopped(&mut self) {
        let Some(mut process) = self.process.take() else {
            return;
        };
        self.running.set(None);
        let ended = wait::soon(&format!("{} stops", self.name), async || {
            process.try_wait().expect("look at a process")
        })
        .await;
        assert!(
            ended.success(),
            "{} ended with {ended} after SIGTERM",
            self.name
        );
    }

    /// Kills, starts and waits until it is ready.
    pub async fn kill_and_restart(&mut self) {
        self.kill();
        self.start();
        self.ready().await;
    }

    /// The node's log since its first start.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    fn log_path(&self) -> PathBuf {
        self.directory.join("log")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let ended = self.ended();
        if let Some(mut process) = self.process.take() {
            // Ignore errors: the process may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            let shown = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
            let end = ended.map_or_else(String::new, |status| format!(", ended with {status}"));
            eprintln!(
                "--- log of {}{end} ---\n{}\n---",
                self.name,
                shown.join("\n")
            );
        }
    }
}

/// Sends a signal, by its name without `SIG`, to a process.
pub fn signal(process: u32, name: &str) {
    // Use the shell's `kill`: the standard library can only send SIGKILL.
    let result = Command::new("sh")
        .arg("-c")
        .arg(format!("kill -{name} {process}"))
        .status();
    assert!(
        result.expect("run sh").success(),
        "cannot send SIG{name} to {process}"
    );
}

/// Flips one bit of the byte at `offset` of a file. For nodes that are stopped.
pub fn flip_bit(path: &Path, offset: u64) {
    use std::os::unix::fs::FileExt;

    let file = File::options()
        .read(true)
        .write(true)
        .open(path)
        .expect("open the file to damage");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)
        .expect("read the byte to damage");
    byte[0] ^= 1;
    file.write_all_at(&byte, offset)
        .expect("write the damaged byte");
}
