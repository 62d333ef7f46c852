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

/// Has a node listen to its standard input.
pub(crate) const VARIABLE: &str = "POINTS_FROM";
/// The value of [`VARIABLE`].
pub(crate) const STDIN: &str = "stdin";
/// Has a point that is set before the node starts.
const AT_START: &str = "POINT_AT_START";

/// A fail point, and what a node does there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Point {
    /// The process ends, as if killed, when it passes the point for the `nth` time.
    Crash {
        /// The point.
        name: &'static str,
        /// From 1.
        nth: u32,
    },
    /// What `fail` has in words: `return`, `sleep(100)`, `off`.
    Set {
        /// The point.
        name: &'static str,
        /// The words.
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
/// replaced that much later. Give it to what starts nodes, and drop it after them.
#[derive(Debug)]
pub struct LongTimeouts(TempDir);

impl LongTimeouts {
    /// Wraps `program`. The lease is 0.6 s times `factor`.
    pub fn new(program: &str, factor: u32) -> Self {
        Self::of_roles(program, factor, &["primary"])
    }

    /// Only lets a live query take that much more processor time.
    pub fn of_live_queries(program: &str, factor: u32) -> Self {
        Self::of_roles(program, factor, &["server"])
    }

    /// Does both, and replicas also wait that much longer for a leader that is silent.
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

/// What a node logs last that dies at a point.
pub(crate) fn crash_line(name: &str) -> String {
    format!("the process ends at {name}")
}

/// The line with which a node confirms that it has set a point.
pub(crate) fn heard(point: &Point) -> String {
    format!("told: {point}")
}
