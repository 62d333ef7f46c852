//! Manages the encryption of a data directory and the rotation of its key.
//!
//! The plaintext file `node.toml` has two lines for this: `encrypted` and `wrapped-key`. They are synced before any file is
//! encrypted. Older releases fail to parse them, and their error quotes the first line, whose comment explains the problem.

use std::future::pending;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde::Deserialize;
use tidemark_encryption::{
    DataKey, EncryptedDisk, NodeKeys, PlainFiles, WrappedKey, copy_permissions, find_encrypted_file,
};
use tidemark_host::data_directory::{ARCHIVE, IDENTITY, OWNER, SET_ASIDE};
use tidemark_host::{DiskPath, if_exists};
use tidemark_protocol::Incarnation;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{error, info};

use crate::node_keys;

/// The pause before a failed key rotation is retried, and the number of failures per log line.
const ROTATION_RETRY_DELAY: Duration = Duration::from_secs(2);
const TRIES_PER_WARNING: u64 = 30;

/// The content of `node.toml`.
#[derive(Clone, Default, Debug)]
pub(crate) struct NodeFile {
    /// The lines with the node's identity. Empty in a directory that a recovery has just created.
    pub(crate) identity: String,
    record: Option<Record>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Record {
    encrypted: Extent,
    wrapped_key: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Extent {
    /// Encryption is unfinished. Some files may still be plaintext, so no file is read until it completes.
    Partly,
    Wholly,
}

impl NodeFile {
    /// Reads `node.toml`. Returns `None` if the directory has no such file.
    pub(crate) fn read(directory: &DiskPath) -> anyhow::Result<Option<Self>> {
        let path = directory.join(IDENTITY);
        let text = if_exists(path.read_to_string());
        let text = text.with_context(|| format!("cannot read '{path}'"))?;
        let file = text.as_deref().map(Self::parse).transpose();
        file.with_context(|| format!("cannot understand '{path}'"))
    }

    pub(crate) fn parse(text: &str) -> Result<Self, toml::de::Error> {
        let is_of_record =
            |line: &&str| line.starts_with("encrypted") || line.starts_with("wrapped-key");
        let (record, identity): (String, String) =
            text.split_inclusive('\n').partition(is_of_record);
        let record = (!record.is_empty()).then(|| toml::from_str(&record));
        Ok(Self {
            identity,
            record: record.transpose()?,
        })
    }

    /// Whether a recovery wrote this file, so that the node has no identity yet.
    pub(crate) fn awaits_identity(&self) -> bool {
        self.record.is_some() && self.identity.is_empty()
    }

    pub(crate) fn write(&self, directory: &DiskPath) -> anyhow::Result<()> {
        let (path, mut text) = (directory.join(IDENTITY), self.identity.clone());
        if let Some(record) = &self.record {
            if !text.is_empty() && !text.ends_with('\n') {
                text.push('\n');
            }
            let extent = format!("{:?}", record.encrypted).to_lowercase();
            text += &format!(
                "encrypted = \"{extent}\" # This directory is encrypted. It needs its key, and a release that has --data-key-file.\n\
                 wrapped-key = \"{}\" # Without this line, no key opens the files.\n",
                record.wrapped_key
            );
        }
        let former = path.open().ok();
        let written = path.replace(text.as_bytes());
        let written =
            written.and_then(|()| former.map_or(Ok(()), |it| copy_permissions(&it, &path.open()?)));
        written.with_context(|| format!("cannot write '{path}'"))
    }

    /// Returns the data key, or `None` if the directory is not encrypted. `flag` names the keys' option in errors.
    fn unlock(
        &self,
        directory: &DiskPath,
        keys: Option<&NodeKeys>,
        flag: &str,
    ) -> anyhow::Result<Option<DataKey>> {
        let Some(record) = &self.record else {
            return Ok(None);
        };
        let wrapped = WrappedKey(record.wrapped_key.clone());
        let keys = keys.with_context(|| {
            format!(
                "'{directory}' is encrypted, and no key is given: name the key with the fingerprint {} in {flag}",
                wrapped.fingerprint()
            )
        })?;
        let key = keys.unwrap_key(&wrapped);
        let key = key.with_context(|| {
            format!("'{directory}' is encrypted, and cannot be opened with the keys of {flag}")
        })?;
        Ok(Some(key))
    }

    fn set(&mut self, encrypted: Extent, key: &DataKey, keys: &NodeKeys) {
        let WrappedKey(wrapped_key) = keys.wrap(key);
        self.record = Some(Record {
            encrypted,
            wrapped_key,
        });
    }

    fn is_partly_encrypted(&self) -> bool {
        (self.record.as_ref()).is_some_and(|it| it.encrypted == Extent::Partly)
    }
}

/// Fails if a folder has encrypted files, although no `node.toml` marks it as encrypted.
fn check_unencrypted(folder: &DiskPath) -> anyhow::Result<()> {
    if let Some(file) = find_encrypted_file(folder) {
        bail!(
            "'{file}' is encrypted, and '{folder}' lacks the {IDENTITY} that has its wrapped key: use the whole data directory, or \
             put that file back"
        );
    }
    Ok(())
}

/// The keys and paths of an encrypted data directory that the node has locked.
#[derive(Clone, Debug)]
pub(crate) struct Encryption {
    /// The data directory, accessed without the encryption layer.
    plain: DiskPath,
    /// The data directory, accessed through the encryption layer.
    pub(super) encrypted: DiskPath,
    key: DataKey,
    keys: NodeKeys,
}

impl Encryption {
    /// Checks the keys, and changes nothing. Returns `None` for an unencrypted directory without keys.
    pub(super) fn unlock(
        plain: &DiskPath,
        file: Option<&NodeFile>,
        keys: Option<NodeKeys>,
    ) -> anyhow::Result<Option<Self>> {
        let key = match file.filter(|file| file.record.is_some()) {
            Some(file) => file.unlock(
                plain,
                keys.as_ref(),
                "--data-key-file or --data-key-command",
            )?,
            None => check_unencrypted(plain).map(|()| None)?,
        };
        let Some(keys) = keys else { return Ok(None) };
        ensure!(
            tidemark_engine::CAN_MAP_ENCRYPTED_FILES,
            "only a node on Linux can have a data key: use the system's encryption of the disk instead"
        );
        let key = key.unwrap_or_else(DataKey::generate);
        Ok(Some(Self {
            plain: plain.clone(),
            encrypted: EncryptedDisk::over(plain, &key),
            key,
            keys,
        }))
    }

    fn file(&self) -> anyhow::Result<NodeFile> {
        NodeFile::read(&self.plain)?
            .with_context(|| format!("'{}' has lost its {IDENTITY}", self.plain))
    }

    /// Encrypts the remaining plaintext files. Returns `false` if `keep_going` stopped it early. This call blocks.
    pub(crate) fn encrypt_remaining(
        &self,
        own: Incarnation,
        keep_going: impl FnMut() -> bool,
    ) -> anyhow::Result<bool> {
        let (mut file, directory) = (self.file()?, &self.plain);
        if file.record.is_some() && !file.is_partly_encrypted() {
            return Ok(true);
        }
        let doing = || format!("encrypt '{directory}'");
        let files = PlainFiles::of(directory).with_context(doing)?;
        check_history_owner(&files, directory, own).with_context(doing)?;
        if files.count() > 0 {
            file.set(Extent::Partly, &self.key, &self.keys);
            file.write(directory)?;
            let (bytes, files) = (files.bytes, files.count());
            info!(
                files,
                bytes, "encrypting the data directory; the node serves after that"
            );
        }
        if !files
            .encrypt(&self.encrypted, keep_going)
            .with_context(doing)?
        {
            info!("the data directory is partly encrypted, and the next start continues");
            return Ok(false);
        }
        file.set(Extent::Wholly, &self.key, &self.keys);
        file.write(directory).map(|()| true)
    }

    /// Rewraps the data key with the first of `keys`. A crash leaves the old wrapping or the new one.
    ///
    /// `keys` must include the current key. Otherwise, overwriting the key file by mistake would rotate to a key that the operator
    /// has not backed up.
    fn wrap_with(&self, keys: &NodeKeys) -> anyhow::Result<()> {
        let (mut file, key) = (self.file()?, keys.fingerprint());
        file.unlock(&self.plain, Some(keys), "the changed file")?;
        let wrapped = file.record.take().map(|it| WrappedKey(it.wrapped_key));
        if wrapped.is_some_and(|it| it.fingerprint() == key) {
            info!(%key, "the data directory is encrypted, and needs only this key");
            return Ok(());
        }
        file.set(Extent::Wholly, &self.key, keys);
        file.write(&self.plain)?;
        info!(%key, "the data directory has a new key, and no longer needs any other");
        Ok(())
    }

    /// Keeps the data key wrapped with the node's first key, and watches the key file at `path` for changes. A rotation that fails,
    /// as on a full disk, is retried.
    pub(crate) async fn watch_key_file(&self, path: Option<&Path>) -> ! {
        let (sender, mut wanted) = watch::channel(Ok(self.keys.clone()));
        let read = async {
            // Watch only a regular file, because a pipe can be read only once.
            let Some(path) = path.filter(|it| self.plain.with_path(it).is_file()) else {
                return pending().await;
            };
            tidemark_net::follow_files(&[path], Vec::new(), |content| {
                let keys = node_keys::parse(&content[0]);
                let keys = keys.map_err(|error| format!("'{}': {error}", path.display()));
                sender.send_if_modified(|known| std::mem::replace(known, keys.clone()) != keys);
            })
            .await
        };
        let apply = async {
            let mut failures = 0;
            loop {
                let keys = wanted.borrow_and_update().clone();
                let Err(error) = keys
                    .map_err(anyhow::Error::msg)
                    .and_then(|it| self.wrap_with(&it))
                else {
                    // The sender outlives this loop.
                    let _ = wanted.changed().await;
                    failures = 0;
                    continue;
                };
                if failures % TRIES_PER_WARNING == 0 {
                    let error = format!("{error:#}");
                    error!(%error, "the data directory still needs its former key: keep that among the node's keys");
                }
                let is_changed = timeout(ROTATION_RETRY_DELAY, wanted.changed())
                    .await
                    .is_ok();
                failures = if is_changed { 0 } else { failures + 1 };
            }
        };
        tokio::select! {
            never = read => never,
            never = apply => never,
        }
    }
}

/// Fails if the history folder belongs to another node, which could no longer read it once it is encrypted.
fn check_history_owner(
    files: &PlainFiles,
    directory: &DiskPath,
    own: Incarnation,
) -> anyhow::Result<()> {
    let (history, own) = (directory.join(ARCHIVE), own.to_string());
    let owner = history.join(OWNER);
    ensure!(
        !files.contains(&owner) || owner.read_to_string().is_ok_and(|it| it.trim() == own),
        "'{history}' has the history of another data directory: give this node a folder of its own"
    );
    Ok(())
}

/// Returns a path to `folder` whose reads are decrypted, if it is an encrypted data directory or that directory's history or
/// set-aside folder. `flag` is the command-line option that key errors should name.
pub fn unlock_folder(
    folder: &DiskPath,
    keys: Option<&NodeKeys>,
    flag: &str,
) -> anyhow::Result<DiskPath> {
    let absolute = std::path::absolute(folder).map(|it| folder.with_path(it));
    let starts = [absolute, folder.canonicalize()].into_iter().flatten();
    let parts = starts.flat_map(|it| std::iter::successors(Some(it), DiskPath::parent).take(2));
    let parts = parts.filter(|it| [ARCHIVE, SET_ASIDE].contains(&it.name()));
    let mut above = parts.filter_map(|it| it.parent());
    let directory = above.find(|it| it.join(IDENTITY).exists());
    let directory = directory.unwrap_or_else(|| folder.clone());
    let file = match NodeFile::read(&directory) {
        Ok(Some(file)) if file.record.is_some() => file,
        Err(error) if find_encrypted_file(folder).is_some() => return Err(error),
        // Ignore a bad `node.toml` in an unencrypted folder: the command that reads the folder reports its problems.
        Ok(_) | Err(_) => return check_unencrypted(folder).map(|()| folder.clone()),
    };
    ensure!(
        !file.is_partly_encrypted(),
        "'{directory}' is partly encrypted: start its node with its key, which encrypts the rest"
    );
    let key = file.unlock(&directory, keys, flag)?;
    Ok(key.map_or_else(|| folder.clone(), |key| EncryptedDisk::over(folder, &key)))
}

/// Sets up encryption for an empty directory, and returns its path on the encrypting disk.
pub fn encrypt_new_directory(directory: &DiskPath, keys: &NodeKeys) -> anyhow::Result<DiskPath> {
    let (mut file, key) = (NodeFile::default(), DataKey::generate());
    file.set(Extent::Wholly, &key, keys);
    file.write(directory)?;
    Ok(EncryptedDisk::over(directory, &key))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;

    use super::*;
    use crate::Identity;

    fn keys() -> NodeKeys {
        NodeKeys::parse(&"1".repeat(64)).unwrap()
    }

    /// Earlier releases read all of `node.toml` as an identity.
    #[test]
    fn earlier_release_refuses_the_directory_and_shows_why() {
        let home = TempDir::new().unwrap();
        encrypt_new_directory(home.path(), &keys()).unwrap();
        let text = home.path().join(IDENTITY).read_to_string().unwrap();
        let error = toml::from_str::<Identity>(&text).unwrap_err().to_string();
        assert!(error.contains("This directory is encrypted"), "{error}");
    }

    #[test]
    fn history_of_another_node_is_not_encrypted() {
        let home = TempDir::new().unwrap();
        let (plain, owner) = (home.path(), Incarnation(1));
        plain.join(ARCHIVE).create_dir().unwrap();
        for name in [IDENTITY, "archive/owner"] {
            plain.join(name).write(owner.to_string()).unwrap();
        }
        let encryption = Encryption::unlock(plain, None, Some(keys()))
            .unwrap()
            .unwrap();
        let refused = encryption
            .encrypt_remaining(Incarnation(2), || true)
            .unwrap_err();
        assert!(format!("{refused:#}").contains("another data directory"));
        assert_eq!(find_encrypted_file(plain), None);
        assert!(encryption.encrypt_remaining(owner, || true).unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn key_changes_once_it_can_be_written_and_never_without_the_present_one() {
        let home = TempDir::new().unwrap();
        let (plain, new) = (home.path(), NodeKeys::parse(&"2".repeat(64)).unwrap());
        encrypt_new_directory(plain, &keys()).unwrap();
        let (file, both) = (NodeFile::read(plain).unwrap(), new.clone().and(keys()));
        let encryption = Encryption::unlock(plain, file.as_ref(), Some(both))
            .unwrap()
            .unwrap();
        encryption.wrap_with(&new).unwrap_err();
        let obstacle = plain.join("node.toml.new");
        obstacle.create_dir().unwrap();
        let mut following = std::pin::pin!(encryption.watch_key_file(None));
        timeout(3 * ROTATION_RETRY_DELAY, &mut following)
            .await
            .unwrap_err();
        unlock_folder(plain, Some(&keys()), "").unwrap();
        obstacle.remove_dir().unwrap();
        timeout(3 * ROTATION_RETRY_DELAY, &mut following)
            .await
            .unwrap_err();
        unlock_folder(plain, Some(&new), "").unwrap();
    }

    #[test]
    fn directory_that_is_partly_encrypted_is_read_by_no_command_and_completed_by_a_start() {
        let home = TempDir::new().unwrap();
        let plain = home.path();
        for name in [IDENTITY, "chain", "applied"] {
            plain.join(name).write("# plain").unwrap();
        }
        let unlock = || {
            let file = NodeFile::read(plain).unwrap();
            Encryption::unlock(plain, file.as_ref(), Some(keys()))
        };
        let (first, mut is_first) = (unlock().unwrap().unwrap(), true);
        let own = Incarnation(1);
        let keep_going = || std::mem::take(&mut is_first);
        assert!(!first.encrypt_remaining(own, keep_going).unwrap());
        let refused = unlock_folder(plain, Some(&keys()), "").unwrap_err();
        assert!(refused.to_string().contains("partly"), "{refused}");
        assert!(
            unlock()
                .unwrap()
                .unwrap()
                .encrypt_remaining(own, || true)
                .unwrap()
        );
        let encrypted = unlock_folder(plain, Some(&keys()), "").unwrap();
        for name in ["chain", "applied"] {
            assert_eq!(encrypted.join(name).read().unwrap(), b"# plain");
        }

        let aside = encrypted.join("set-aside/before-epoch-2");
        aside.create_dir_all().unwrap();
        aside.join("term").write("7").unwrap();
        let aside = unlock_folder(&plain.with_path(&aside), Some(&keys()), "").unwrap();
        assert_eq!(aside.join("term").read().unwrap(), b"7");

        plain.join(IDENTITY).remove_file().unwrap();
        for error in [
            unlock().unwrap_err(),
            unlock_folder(plain, None, "").unwrap_err(),
        ] {
            assert!(error.to_string().contains("lacks the node.toml"), "{error}");
        }
    }
}
