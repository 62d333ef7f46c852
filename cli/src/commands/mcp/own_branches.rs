//! Remembers which branches the agent has made, also across restarts.
//!
//! A name proves nothing, because anybody's database may have it. So each branch has an empty file that is named after its UUID, in a
//! folder for the agent's token.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

use crate::access::NodeArgs;

#[derive(Default)]
pub(super) struct OwnBranches {
    /// `None` if the user has no home.
    folder: Option<PathBuf>,
    /// These include the branches in other clusters, and those that the user has deleted.
    uuids: Mutex<BTreeSet<String>>,
}

impl OwnBranches {
    /// Reads the branches that earlier servers have made with the token of `nodes`.
    pub(super) fn read(nodes: &NodeArgs) -> anyhow::Result<Self> {
        let token = serde_json::to_value(nodes.to_saved()?)?["token"].to_string();
        let agent = BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, token.as_bytes()));
        let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
        let folder = state
            .filter(|it| it.is_absolute())
            .or_else(|| Some(std::env::home_dir()?.join(".local/state")))
            .map(|it| it.join("tidemark/agent-branches").join(agent));
        let files = folder.iter().flat_map(fs::read_dir).flatten().flatten();
        let uuids = files.filter_map(|it| it.file_name().into_string().ok());
        let uuids = Mutex::new(uuids.collect());
        Ok(Self { folder, uuids })
    }

    pub(super) fn has(&self, uuid: &str) -> bool {
        self.uuids.lock().contains(uuid)
    }

    pub(super) fn count(&self) -> usize {
        self.uuids.lock().len()
    }

    /// Adds a branch. After an error, only this process knows it.
    pub(super) fn add(&self, uuid: &str) -> io::Result<()> {
        self.uuids.lock().insert(uuid.to_owned());
        let folder = self.folder.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(folder)?;
        File::create(folder.join(uuid)).map(drop)
    }

    pub(super) fn remove(&self, uuid: &str) {
        self.uuids.lock().remove(uuid);
        if let Some(folder) = &self.folder {
            // A file that stays only names a deleted database.
            let _ = fs::remove_file(folder.join(uuid));
        }
    }
}
