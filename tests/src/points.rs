//! Fail points: named places in the product at which a test makes a node crash or misbehave.
//!
//! They compile to nothing without the feature `failpoints` of the crate `fail`, which only tests turn on. A test writes a
//! [`Point`] to a node's standard input ([`Node::set_point`]), and the node (`tests/node`) reads it. So a test can set a point
//! in a node that already leads.
//!
//! [`Node::set_point`]: crate::Node::set_point

use std::fmt;

use tempfile::TempDir;

use crate::disk::write_script;

/// The environment variable that makes a node read fail points from standard input.
pub(crate) const VARIABLE: &str = "POINTS_FROM";
/// The value of [`VARIABLE`].
pub(crate) const STDIN: &str = "stdin";
/// The environment variable with the fail points to set before the node starts.
pub(crate) const AT_START: &str = "POINT_AT_START";

/// A fail point, and what a node does there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Point {
    /// The process ends, as if killed, when it passes the point for the `nth` time.
    Crash {
        /// The fail point's name.
        name: &'static str,
        /// Counted from 1.
        nth: u32,
    },
    /// Sets actions in the syntax of the `fail` crate: `return`, `sleep(100)`, `off`.
    Set {
        /// The fail point's name.
        name: &'static str,
        /// The actions to run there.
        actions: &'static str,
    },
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Crash { name, nth } => write!(f, "crash {name} {nth}"),
            Self::Set { name, actions } => write!(f, "set {name} {actions}"),
        }
    }
}

/// A program whose voters have a longer lease and election timeouts, so that a busy machine causes no election. A killed leader is
/// replaced that much later. Start nodes with it, and drop it after them.
#[derive(Debug)]
pub struct LongTimeouts(TempDir);

impl LongTimeouts {
    /// Wraps `program`. The lease is 0.6 s times `factor`.
    pub fn new(program: &str, factor: u32) -> Self {
        Self::of_roles(program, factor, &["primary"])
    }

    /// Multiplies only a live query's CPU time limit by `factor`.
    pub fn of_live_queries(program: &str, factor: u32) -> Self {
        Self::of_roles(program, factor, &["server"])
    }

    /// Multiplies the voters' timeouts, the live queries' CPU limit, and the replicas' wait for a silent leader by `factor`.
    pub fn all(program: &str, factor: u32) -> Self {
        Self::of_roles(program, factor, &["primary", "replica", "server"])
    }

    fn of_roles(program: &str, factor: u32, roles: &[&str]) -> Self {
        let line = |role| format!("set {role}::long_timeouts return({factor})\n");
        let lines = String::from_iter(roles.iter().map(line));
        let wrapper = Self(tempfile::tempdir().expect("make a temporary directory"));
        let script = format!("#!/bin/sh\n{AT_START}='{lines}' exec '{program}' \"$@\"\n");
        write_script(wrapper.program().as_ref(), &script);
        wrapper
    }

    /// The program that nodes are to be started with.
    pub fn program(&self) -> String {
        self.0.path().join("node").to_string_lossy().into_owned()
    }
}

/// The last log line of a node that crashes at a fail point.
pub(crate) fn crash_line(name: &str) -> String {
    format!("the process ends at {name}")
}

/// The line with which a node confirms that it has set a point.
pub(crate) fn ack_line(point: &Point) -> String {
    format!("told: {point}")
}
