//! The names in a node's data directory that several crates use. `docs/internals/formats/files.md` describes the files.

use tidemark_protocol::LocalId;

use crate::DiskPath;

/// The node's identity.
pub const IDENTITY: &str = "node.toml";
/// Is locked while a process uses the directory.
pub const LOCK: &str = "node.lock";
/// The address that the node listens on, for scripts.
pub const LISTEN: &str = "listen";
/// Has a directory for each copy of a database.
pub const DATABASES: &str = "databases";
/// In a copy's directory: a file that is written to replace the database's.
pub const IMAGE_NEW: &str = "main.db.new";
/// In a copy's directory: the pages of an image that have arrived so far.
pub const IMAGE_PART: &str = "main.db.part";
/// A voter's log.
pub const LOG: &str = "log";
/// How far a voter has applied its log.
pub const APPLIED: &str = "applied";
/// A voter's manifest.
pub const MANIFEST: &str = "chain";
/// A voter's history.
pub const ARCHIVE: &str = "archive";
/// Holds disk space for a voter.
pub const RESERVE: &str = "reserve";
/// The files of imports, exports and large changes.
pub const SPOOL: &str = "spool";
/// The copies that a replica kept when its source was restored.
pub const SET_ASIDE: &str = "set-aside";

/// All that a node keeps directly in its data directory. A directory with any other name is not encrypted in place.
pub const NAMES: &[&str] = &[
    IDENTITY,
    LOCK,
    LISTEN,
    DATABASES,
    LOG,
    APPLIED,
    MANIFEST,
    ARCHIVE,
    RESERVE,
    SPOOL,
    SET_ASIDE,
    "app-keys",
    "audit",
    "cells",
    "cluster",
    "joining",
    "log.erased",
    "log.synced",
    "probe",
    "rehearsal",
    "restored",
    "restored-ends",
    "scrub",
    "settings",
    "term",
    "term.copy",
    "usage",
];

/// Returns the directory of a database's copy in the data directory `data`.
pub fn copy_in(data: &DiskPath, database: LocalId) -> DiskPath {
    data.join(DATABASES).join(database.to_string())
}
