//! Clocks that a test can set or stop while a node runs.
//!
//! The node preloads a small library (`clocks/clock.c`), which adds an offset from a file to the time of day. It can also
//! make the clock of `Instant` run fast, or stop it. Note: libfaketime does the same, but hangs in a process whose allocator is jemalloc.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use tempfile::TempDir;

use crate::disk::write_script;
use crate::node::Node;

/// The C source of the preloaded library.
const SOURCE: &str = include_str!("clocks/clock.c");

/// A way to start nodes whose wall clocks can be set.
#[derive(Debug)]
pub struct Clocks {
    directory: TempDir,
}

impl Clocks {
    /// How far a test sets a clock from the right time, in seconds: from a second to ten years, either way.
    pub const JUMPS_S: [i64; 6] = [1, 60, 16 * 60, 3600, 40 * 86_400, 10 * 365 * 86_400];

    /// Builds the library, and a wrapper script for `program`.
    pub fn new(program: &str) -> Self {
        Self::build(program, "")
    }

    /// Like [`Clocks::new`], but the voters' instants and timers run 10 % faster than those of replicas. The time since boot does
    /// not, because nodes read it without the C library.
    pub fn with_fast_voters(program: &str) -> Self {
        Self::build(program, r#"[ "$1" = primary ] && export CLOCK_FAST=1"#)
    }

    fn build(program: &str, script_line: &str) -> Self {
        let directory = tempfile::Builder::new()
            .prefix("tidemark-clocks-")
            .tempdir()
            .expect("make a temporary directory");
        let (source, library) = (
            directory.path().join("clock.c"),
            directory.path().join("clock.so"),
        );
        std::fs::write(&source, SOURCE).expect("write the source");
        let built = Command::new("cc")
            .args(["-O1", "-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .status();
        assert!(built.expect("run cc").success(), "clock.c is not built");
        let script = format!(
            "#!/bin/sh\n\
             for word; do [ \"$before\" = --data ] && data=$word; before=$word; done\n\
             export CLOCK_AHEAD_FILE=\"$(dirname \"$data\")/clock\"\n\
             [ -e \"$CLOCK_AHEAD_FILE\" ] || head -c 16 /dev/zero >\"$CLOCK_AHEAD_FILE\"\n\
             {script_line}\n\
             export LD_PRELOAD='{library}'\n\
             exec '{program}' \"$@\"\n",
            library = library.display(),
        );
        let clocks = Self { directory };
        write_script(&clocks.script(), &script);
        clocks
    }

    /// The wrapper script, to start instead of the node's program.
    pub fn program(&self) -> String {
        self.script().to_string_lossy().into_owned()
    }

    /// Sets a started node's wall clock `ahead_s` seconds ahead of the machine's. The offset survives restarts.
    pub fn set(node: &Node, ahead_s: i64) {
        write_setting(node, 0, ahead_s);
    }

    /// Freezes a node and stops its clock of `Instant`, as a suspension of its machine does.
    pub fn suspend(node: &Node) -> Suspension {
        node.freeze();
        Suspension(Instant::now())
    }

    fn script(&self) -> PathBuf {
        self.directory.path().join("node")
    }
}

/// The suspension of a node's machine, with the time when it began.
#[derive(Debug)]
#[must_use]
pub struct Suspension(Instant);

impl Suspension {
    /// Wakes the node that was suspended.
    pub fn end(self, node: &Node) {
        let missed_ns = i64::try_from(self.0.elapsed().as_nanos()).expect("less than centuries");
        write_setting(node, 1, read_setting(node, 1) + missed_ns);
        node.thaw();
    }
}

/// Writes one of the numbers that `clock.c` reads.
fn write_setting(node: &Node, index: u64, value: i64) {
    let set = settings(node).write_all_at(&value.to_ne_bytes(), index * 8);
    set.expect("set a clock");
}

fn read_setting(node: &Node, index: u64) -> i64 {
    let mut bytes = [0; 8];
    let read = settings(node).read_exact_at(&mut bytes, index * 8);
    read.expect("read a clock");
    i64::from_ne_bytes(bytes)
}

fn settings(node: &Node) -> File {
    let clock = node.data().with_file_name("clock");
    let clock = OpenOptions::new().read(true).write(true).open(clock);
    clock.expect("the clock of a node that was started")
}
