//! Makes calls of the C library fail.
//!
//! The node preloads libfiu, which consults a table before each call. The test changes the table through a named pipe. Both
//! Rust's standard library and SQLite are affected.

use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use super::write_script;
use crate::node::Node;

/// The timeout for sending a libfiu command to a process, in seconds.
const TIMEOUT_S: &str = "20";

/// A way to start nodes whose calls can be made to fail.
#[derive(Debug)]
pub struct FailingCalls {
    directory: TempDir,
}

/// A libc function that can be made to fail. Each variant lists the files that it is used on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    /// `fdatasync`: the log.
    Fdatasync,
    /// `fsync`: databases, the small files that are replaced whole, directories.
    Fsync,
    /// `pwrite`: the log, databases and their WALs.
    Pwrite,
    /// `ftruncate`: a full segment of the log, the WAL of a database.
    Ftruncate,
    /// `rename`: the small files that are replaced whole.
    Rename,
}

/// The error that a failing call returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Errno {
    /// `EIO`
    Io,
    /// `ENOSPC`
    NoSpace,
    /// `EDQUOT`
    Quota,
}

impl FailingCalls {
    /// Returns whether libfiu is installed (Debian: fiu-utils). Reports a skip if it is not.
    pub fn available() -> bool {
        tidemark_skip::is_installed("fiu-ctrl")
    }

    /// Writes a wrapper script for `program`. Nodes checkpoint after `checkpoint_every` of log, a size in command line syntax.
    pub fn new(program: &str, checkpoint_every: &str) -> Self {
        let directory = tempfile::Builder::new()
            .prefix("tidemark-faults-")
            .tempdir()
            .expect("make a temporary directory");
        let faults = Self { directory };
        let (pipes, from_start) = (faults.pipes(), faults.fault_file());
        let script = format!(
            "#!/bin/sh\n\
             export TIDEMARK_CHECKPOINT_EVERY={checkpoint_every}\n\
             if [ -s '{from_start}' ]; then set -- -c \"$(cat '{from_start}')\" '{program}' \"$@\"; else set -- '{program}' \"$@\"; fi\n\
             exec fiu-run -x -f '{pipes}' \"$@\"\n",
            pipes = pipes.display(),
            from_start = from_start.display(),
        );
        write_script(&faults.script(), &script);
        faults
    }

    /// The wrapper script, to start instead of the node's program.
    pub fn program(&self) -> String {
        self.script().to_string_lossy().into_owned()
    }

    /// Makes every `call` of the node's process fail from now on. A restart clears the fault.
    pub fn fail(&self, node: &Node, call: Call, error: Errno) {
        self.send(node, &command(call, error));
    }

    /// Lets these calls succeed again.
    pub fn heal(&self, node: &Node, call: Call) {
        self.send(node, &format!("disable name={}", point(call)));
    }

    fn send(&self, node: &Node, command: &str) {
        let sent = Command::new("timeout")
            .args([TIMEOUT_S, "fiu-ctrl", "-f"])
            .arg(self.pipes())
            .args(["-c", command, &node.pid().to_string()])
            .status();
        assert!(
            sent.expect("run fiu-ctrl").success(),
            "cannot tell {} to {command}",
            node.name()
        );
    }

    /// Sets or clears a fault that new processes have from their start.
    pub fn fail_from_start(&self, fault: Option<(Call, Errno)>) {
        let text = fault.map_or_else(String::new, |(call, error)| command(call, error));
        std::fs::write(self.fault_file(), text).expect("write the fault");
    }

    fn script(&self) -> PathBuf {
        self.directory.path().join("node")
    }

    fn pipes(&self) -> PathBuf {
        self.directory.path().join("pipe")
    }

    fn fault_file(&self) -> PathBuf {
        self.directory.path().join("from-start")
    }
}

fn point(call: Call) -> &'static str {
    match call {
        Call::Fdatasync => "posix/io/sync/fdatasync",
        Call::Fsync => "posix/io/sync/fsync",
        Call::Pwrite => "posix/io/rw/pwrite",
        Call::Ftruncate => "posix/io/rw/ftruncate",
        Call::Rename => "posix/io/dir/rename",
    }
}

/// Formats the `fiu-ctrl` command that enables a fault.
fn command(call: Call, error: Errno) -> String {
    // libfiu takes the value for errno from its "failure information".
    let errno = match error {
        Errno::Io => 5,
        Errno::NoSpace => 28,
        Errno::Quota => 122,
    };
    format!("enable name={},failinfo={errno}", point(call))
}
