//! The servers under load, as processes of their own.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The process of the baseline HTTP handler, killed when dropped.
pub(crate) struct Empty {
    process: Child,
    pub(crate) address: SocketAddr,
}

impl Empty {
    /// Starts this program as the handler that does nothing but return `answer`.
    pub(crate) fn start(answer: &[u8]) -> anyhow::Result<Self> {
        Self::start_with(answer, &[])
    }

    /// Like `start`, but the handler syncs a record of `bytes` in `directory` before each response.
    pub(crate) fn syncing(answer: &[u8], directory: &Path, bytes: usize) -> anyhow::Result<Self> {
        let (directory, bytes) = (directory.to_string_lossy(), bytes.to_string());
        Self::start_with(answer, &["--directory", &directory, "--bytes", &bytes])
    }

    fn start_with(answer: &[u8], flags: &[&str]) -> anyhow::Result<Self> {
        let mut process = Command::new(std::env::current_exe()?)
            .arg("empty")
            .args(flags)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        process.stdin.take().unwrap().write_all(answer)?;
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut line)?;
        Ok(Self {
            process,
            address: line.trim().parse()?,
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for Empty {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The path of the `tidemark` binary next to this executable.
pub(crate) fn node_program() -> anyhow::Result<String> {
    let path: PathBuf = std::env::current_exe()?.with_file_name("tidemark");
    anyhow::ensure!(
        path.exists(),
        "{} is missing: build it with `cargo build --release -p tidemark-cli -p tidemark-bench`",
        path.display()
    );
    Ok(path.to_string_lossy().into_owned())
}

/// CPU time of a process so far, user and system, in seconds.
pub(crate) fn cpu_seconds(pid: u32) -> anyhow::Result<f64> {
    let [own, _] = cpu(pid)?;
    Ok(own)
}

/// CPU seconds of a process and its children, including those that have exited.
pub(crate) fn cpu_of_all(pid: u32) -> anyhow::Result<f64> {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    let children = children.split_whitespace();
    // A child may exit before its time is read.
    let running = children.filter_map(|child| cpu_seconds(child.parse().ok()?).ok());
    let [own, ended] = cpu(pid)?;
    Ok(own + ended + running.sum::<f64>())
}

/// Returns the CPU seconds of a process, and those of its exited children.
fn cpu(pid: u32) -> anyhow::Result<[f64; 2]> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // Fields after the name in parentheses: from the 12th on utime, stime, cutime and cstime, in ticks of 10 ms.
    let fields = stat.rsplit(')').next().unwrap_or("").split_whitespace();
    let ticks = fields.skip(11).take(4).map(str::parse::<f64>);
    let ticks: Vec<_> = ticks.collect::<Result<_, _>>()?;
    let [utime, stime, cutime, cstime] = ticks[..] else {
        anyhow::bail!("process {pid} has no account of its time");
    };
    Ok([utime + stime, cutime + cstime].map(|ticks| ticks / 100.0))
}

/// Bytes that a process has written to files so far, whether they reached a disk yet or not.
pub(crate) fn written_bytes(pid: u32) -> anyhow::Result<f64> {
    io_counter(pid, "write_bytes: ")
}

/// Bytes that a process has read from files so far, also from the kernel's cache.
pub(crate) fn read_bytes(pid: u32) -> anyhow::Result<f64> {
    io_counter(pid, "rchar: ")
}

fn io_counter(pid: u32, name: &str) -> anyhow::Result<f64> {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io"))?;
    let figure = io.lines().find_map(|line| line.strip_prefix(name));
    Ok(figure.unwrap_or("0").parse()?)
}

/// Syncs all files, and returns the bytes written so far to the device of the servers' files. It is NaN without a device.
pub(crate) fn device_bytes() -> anyhow::Result<f64> {
    rustix::fs::sync();
    let device = rustix::fs::stat(std::env::temp_dir())?.st_dev;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat"));
    let sectors = stat
        .ok()
        .and_then(|stat| stat.split_whitespace().nth(6)?.parse().ok());
    Ok(sectors.unwrap_or(f64::NAN) * 512.0)
}

/// Resident memory of a process, in MiB.
pub(crate) fn resident_mib(pid: u32) -> anyhow::Result<f64> {
    Ok(status_figure(pid, "VmRSS")? / 1024.0)
}

/// Returns a field of `/proc/PID/status`. Sizes are in KiB.
pub(crate) fn status_figure(pid: u32, name: &str) -> anyhow::Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let figure = line.and_then(|line| line.split_whitespace().nth(1));
    let figure = figure.ok_or_else(|| anyhow::anyhow!("process {pid} has ended"))?;
    Ok(figure.parse()?)
}

/// Returns the most resident memory that a process has had, in MiB.
pub(crate) fn peak_mib(pid: u32) -> anyhow::Result<f64> {
    Ok(status_figure(pid, "VmHWM")? / 1024.0)
}
