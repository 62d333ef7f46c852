//! The connection that `tidemark login` saves, in a file that only its owner can read.

use std::fs::{DirBuilder, File};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, OnceLock};

use anyhow::{Context as _, anyhow, ensure};
use serde::{Deserialize, Serialize, Serializer};
use tidemark_server::config::Secret;

/// The environment variable that overrides the file's path. If it is empty, no saved connection is used.
const FILE_VARIABLE: &str = "TIDEMARK_CONNECTION_FILE";

static DEFAULT_FILE: OnceLock<Option<PathBuf>> = OnceLock::new();

/// Makes commands look for a saved connection in the user's configuration folder. Tests do not call this, so they never
/// reach a developer's own cluster.
pub fn use_configuration_folder() {
    DEFAULT_FILE.get_or_init(|| {
        let folder = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
        let folder = folder.filter(|folder| folder.is_absolute());
        let folder = folder.or_else(|| Some(std::env::home_dir()?.join(".config")))?;
        Some(folder.join("tidemark/connection.toml"))
    });
}

/// The URLs of a cluster's nodes, and the credentials for them.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct SavedConnection {
    pub(crate) urls: Vec<String>,
    #[serde(serialize_with = "reveal", skip_serializing_if = "Option::is_none")]
    pub(super) token: Option<Secret>,
    pub(super) tls_ca: Option<PathBuf>,
    /// The subset of `urls` that belong to one cell's voters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) voters: Vec<String>,
}

impl SavedConnection {
    pub(crate) fn path() -> anyhow::Result<PathBuf> {
        let path = match std::env::var_os(FILE_VARIABLE) {
            Some(path) => std::path::absolute(path).ok(),
            None => DEFAULT_FILE.get().cloned().flatten(),
        };
        path.with_context(|| {
            format!("there is no place for a saved connection: set {FILE_VARIABLE}")
        })
    }

    /// Returns the saved connection. It is read only once, so a later login does not redirect a running shell.
    pub(super) fn get() -> anyhow::Result<Option<&'static Self>> {
        static SAVED: LazyLock<anyhow::Result<Option<SavedConnection>>> = LazyLock::new(|| {
            let Ok(path) = SavedConnection::path() else {
                return Ok(None);
            };
            let read = SavedConnection::read(&path);
            read.with_context(|| format!("read the saved connection '{}'", path.display()))
        });
        SAVED
            .as_ref()
            .map(Option::as_ref)
            .map_err(|error| anyhow!("{error:#}"))
    }

    fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        // `exists` is also false if access is denied, as when a service has inherited another user's `HOME`.
        if !path.exists() {
            return Ok(None);
        }
        let file = File::open(path)?;
        let is_private = file.metadata()?.permissions().mode() & 0o077 == 0;
        ensure!(
            is_private,
            "other users have access to it: run chmod 600 on it"
        );
        // Discard the parser's error, which would quote the token.
        let saved = toml::from_str::<Self>(&std::io::read_to_string(file)?).ok();
        let saved = saved.filter(|saved| !saved.urls.is_empty());
        saved
            .map(Some)
            .context("it is malformed: run `tidemark logout`, and log in again")
    }

    /// Replaces the file atomically.
    pub(crate) fn write(&self, path: &Path) -> anyhow::Result<()> {
        ensure!(!path.exists() || path.is_file(), "it is not a regular file");
        let folder = path.parent().context("it has no folder")?;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;
        // A temporary file is created readable only by its owner, which protects the token.
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        file.write_all(toml::to_string(self)?.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        Ok(())
    }

    /// Whether the token was saved for this URL.
    pub(super) fn has_url(&self, url: &str) -> bool {
        let mut urls = self.urls.iter();
        urls.any(|own| own.trim_end_matches('/') == url.trim_end_matches('/'))
    }
}

fn reveal<S: Serializer>(token: &Option<Secret>, serializer: S) -> Result<S::Ok, S::Error> {
    token.as_ref().map(Secret::reveal).serialize(serializer)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn file_is_private_and_errors_do_not_quote_it() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("new/connection.toml");
        assert!(SavedConnection::read(&path).unwrap().is_none());
        let saved = SavedConnection {
            urls: vec!["https://db.example".to_owned()],
            token: Some("secret\"token".parse().unwrap()),
            tls_ca: None,
            voters: Vec::new(),
        };
        saved.write(&path).unwrap();
        let read = SavedConnection::read(&path).unwrap().unwrap();
        assert_eq!(read.token.unwrap().reveal(), "secret\"token");

        let error = || format!("{:#}", SavedConnection::read(&path).unwrap_err());
        std::fs::write(&path, "token = secret-token").unwrap();
        assert!(error().contains("malformed") && !error().contains("secret"));
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
        assert!(error().contains("chmod 600"));
    }
}
