//! The names in a node's data directory that several crates use. `docs/internals/formats/files.md` describes the files.

use tidemark_protocol::LocalId;

use crate::DiskPath;

/// The node's identity.
pub const IDENTITY: &str = "node.toml";
/// The file that is locked while a process uses the directory.
pub const LOCK: &str = "node.lock";
/// The address that the node listens on, for scripts.
pub const LISTEN: &str = "listen";
/// The folder with one subdirectory for each local database.
pub const DATABASES: &str = "databases";
/// In a database's directory: the new file that will replace the database file.
pub const IMAGE_NEW: &str = "main.db.new";
/// In a database's directory: the pages of an image that have arrived so far.
pub const IMAGE_PART: &str = "main.db.part";
/// The folder of a voter's Raft log.
pub const LOG: &str = "log";
/// The file that records how far a voter has applied the Raft log.
pub const APPLIED: &str = "applied";
/// A voter's manifest.
pub const MANIFEST: &str = "chain";
/// A voter's history.
pub const ARCHIVE: &str = "archive";
/// The voter's clock reading when it last ran.
pub const CLOCK: &str = "clock";
/// The file that preallocates disk space for a voter to use when the disk is full.
pub const RESERVE: &str = "reserve";
/// The files of imports, exports and large changes.
pub const SPOOL: &str = "spool";
/// The folder in which a replica preserves its old database copies when its upstream cluster is restored.
pub const SET_ASIDE: &str = "set-aside";

/// The file in an archive that identifies which incarnation of a data directory writes to it.
pub const OWNER: &str = "owner";

/// The file that says whether a voter has encrypted its backup.
pub const BACKUP_ENCRYPTION: &str = "backup-encryption";

/// Whether a node creates files called `name` in `folder` of its data directory (empty for the top level). In-place encryption
/// refuses a directory with any other file.
pub fn is_node_file(folder: &str, name: &str) -> bool {
    const OTHERS: &str = "app-keys audit cells cluster joining log.erased log.synced probe rehearsal restored restored-ends \
        restored-erasures revoked scrub settings term term.copy usage";
    const OF_HISTORY: &str =
        "copy copy-erased copy-places copy-unproved copy-until ends fetched owner reach";

    let name = name.trim_end_matches(".new");
    let is_among = |names: &str| names.split(' ').any(|it| it == name);
    let begins_with_id = name
        .get(..36)
        .is_some_and(|it| it.parse::<LocalId>().is_ok());
    match folder {
        "" => {
            let shared = [
                IDENTITY, LOCK, LISTEN, DATABASES, LOG, APPLIED, MANIFEST, ARCHIVE, CLOCK, RESERVE,
                SPOOL, SET_ASIDE,
            ];
            shared.contains(&name) || name == BACKUP_ENCRYPTION || is_among(OTHERS)
        }
        ARCHIVE => begins_with_id || is_among(OF_HISTORY),
        DATABASES => begins_with_id,
        LOG => name.starts_with("r-") || name == "LOCK",
        SET_ASIDE => name.starts_with("before-epoch-"),
        "app-keys" => name.len() == 32,
        "audit" => name.starts_with("deeds") || name.starts_with("refusals"),
        "cells" | "usage" => name.starts_with(|it: char| it.is_ascii_digit()),
        _ => true,
    }
}

/// Returns the directory of a database's copy in the data directory `data`.
pub fn copy_in(data: &DiskPath, database: LocalId) -> DiskPath {
    data.join(DATABASES).join(database.to_string())
}
