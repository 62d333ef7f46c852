//! The secrets that a node requires of clients and other nodes. A file is read again when it changes, and its new content applies
//! from the next request on.

use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use tidemark_apps::Apps;
use tidemark_gateway::{Keyring, SigningKey, TokenKeys};
use tidemark_host::{SystemRandom, redact};
use tidemark_net::ClusterSecret;
use tidemark_protocol::env::Random as _;
use tracing::{info, warn};

use crate::config::{Config, Secret};

/// The current tokens, token keys and secrets of nodes.
#[derive(Debug)]
pub struct Secrets {
    /// The cluster secret and the replica secret.
    pub cluster: ClusterSecret,
    /// The tokens and keys that authenticate clients.
    pub(crate) clients: Keyring,
    /// The key that mints tokens. It is read only at the start.
    pub(crate) signing_key: Option<Arc<SigningKey>>,
    /// The apps whose token issuers authenticate end users.
    pub(crate) apps: Apps,
    /// The token that is given as a setting, not in a file.
    token: Option<Secret>,
    files: [Option<File>; 5],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    ClusterSecret,
    ReplicaSecret,
    Tokens,
    TokenKeys,
    Apps,
}

#[derive(Debug)]
struct File {
    kind: Kind,
    path: PathBuf,
    /// The content that the file had at the start.
    first: Vec<u8>,
}

impl Secrets {
    /// Reads the files of a validated configuration.
    #[allow(
        clippy::disallowed_methods,
        reason = "secrets are not on the node's disk"
    )]
    pub fn open(config: &Config) -> anyhow::Result<Self> {
        let open = |kind: Kind, path: &Option<PathBuf>| {
            let file = path.clone().map(|path| {
                let first = std::fs::read(&path);
                let first = first.with_context(|| format!("read {}", redact::path(&path)))?;
                anyhow::Ok(File { kind, path, first })
            });
            file.transpose().context(kind.setting())
        };
        let signing_key = config.token_signing_key.as_deref().map(SigningKey::read);
        let secrets = Self {
            cluster: ClusterSecret::default(),
            clients: Keyring::default(),
            signing_key: signing_key
                .transpose()
                .context("token-signing-key")?
                .map(Arc::new),
            apps: config
                .test_users
                .as_ref()
                .map_or_else(Apps::default, |it| Apps::with_test_users(it.reveal())),
            token: config.token.clone(),
            files: [
                open(Kind::ClusterSecret, &config.cluster_secret_file)?,
                open(Kind::ReplicaSecret, &config.replica_secret_file)?,
                open(Kind::Tokens, &config.token_file)?,
                open(Kind::TokenKeys, &config.token_key_file)?,
                open(Kind::Apps, &config.apps_file)?,
            ],
        };
        let audiences = config.token_audiences.clone();
        secrets.clients.set_audiences(audiences);
        if let Some(secret) = &config.cluster_secret {
            secrets.cluster.change(&[secret.reveal()])?;
        }
        if let Some(secret) = &config.replica_secret {
            secrets.cluster.change_replica(&[secret.reveal()])?;
        }
        if let Some(token) = &config.token {
            secrets.clients.set_tokens(vec![token.reveal().to_owned()]);
        }
        for file in secrets.files.iter().flatten() {
            let loaded = secrets.load(file.kind, &file.path, &file.first);
            loaded.context(file.kind.setting())?;
        }
        if !(config.needs_no_token() || config.has_cluster_secret() || config.has_replica_secret())
        {
            // The routes between nodes bypass tokens, so close them with a secret that nobody has.
            let unknown = u128::from_be_bytes(SystemRandom.bytes16());
            secrets.cluster.change(&[format!("{unknown:032x}")])?;
        }
        Ok(secrets)
    }

    /// Reloads each file whenever it changes.
    pub(crate) async fn reload_on_change(&self) -> ! {
        let [cluster, replica, tokens, keys, apps] = self.files.each_ref();
        tokio::select! {
            never = self.reload_one(cluster) => never,
            never = self.reload_one(replica) => never,
            never = self.reload_one(tokens) => never,
            never = self.reload_one(keys) => never,
            never = self.reload_one(apps) => never,
        }
    }

    async fn reload_one(&self, file: &Option<File>) -> ! {
        let Some(File { kind, path, first }) = file else {
            pending::<!>().await
        };
        let setting = kind.setting();
        tidemark_net::follow_files(&[path], vec![first.clone()], |content| {
            let loaded = self.load(*kind, path, &content[0]);
            let path = path.display();
            match loaded {
                Ok(()) => info!(%path, "{setting} was changed, and counts as it is now"),
                Err(error) => {
                    let error = format!("{error:#}");
                    warn!(%path, %error, "{setting} was changed and cannot be used; what it had counts on");
                }
            }
        })
        .await
    }

    /// Puts the content of a file into effect. If it is invalid, nothing changes.
    fn load(&self, kind: Kind, path: &Path, content: &[u8]) -> anyhow::Result<()> {
        let text = &tidemark_host::credential_text(content);
        match kind {
            Kind::ClusterSecret | Kind::ReplicaSecret => {
                let secrets = Secret::read(path, text)?;
                let secrets: Vec<_> = secrets.iter().map(Secret::reveal).collect();
                if kind == Kind::ClusterSecret {
                    self.cluster.change(&secrets)?;
                } else {
                    self.cluster.change_replica(&secrets)?;
                }
            }
            Kind::Tokens => {
                let tokens = Secret::read(path, text)?;
                let tokens = tokens.iter().chain(&self.token);
                let tokens = tokens.map(|token| token.reveal().to_owned());
                self.clients.set_tokens(tokens.collect());
            }
            Kind::TokenKeys => self.clients.set_keys(TokenKeys::parse(path, text)?),
            Kind::Apps => {
                let text = std::str::from_utf8(content);
                let text =
                    text.with_context(|| format!("'{}' is not text in UTF-8", path.display()))?;
                let loaded = self.apps.load(path, text);
                loaded.map_err(|reason| anyhow::anyhow!("'{}': {reason}", path.display()))?;
            }
        }
        Ok(())
    }
}

impl Kind {
    /// Returns the name of the setting that names the file.
    fn setting(self) -> &'static str {
        match self {
            Self::ClusterSecret => "cluster-secret-file",
            Self::ReplicaSecret => "replica-secret-file",
            Self::Tokens => "token-file",
            Self::TokenKeys => "token-key-file",
            Self::Apps => "apps-file",
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_file_without_a_credential_never_opens_a_node() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("file");
        let settings: [fn(&mut Config) -> &mut Option<PathBuf>; 5] = [
            |it| &mut it.token_file,
            |it| &mut it.token_key_file,
            |it| &mut it.token_signing_key,
            |it| &mut it.cluster_secret_file,
            |it| &mut it.replica_secret_file,
        ];
        for content in [None, Some(""), Some(" \n"), Some("# none\n")] {
            if let Some(content) = content {
                std::fs::write(&path, content).unwrap();
            }
            for (index, setting) in settings.iter().enumerate() {
                let mut config = Config::default();
                *setting(&mut config) = Some(path.clone());
                assert!(Secrets::open(&config).is_err(), "{index}: {content:?}");
            }
        }
    }

    #[test]
    fn an_invalid_file_changes_nothing() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("secret");
        std::fs::write(&path, "# both count\nfirst-secret\nsecond-secret\n").unwrap();
        let config = Config {
            cluster_secret_file: Some(path.clone()),
            ..Config::default()
        };
        let secrets = Secrets::open(&config).unwrap();
        let shown = secrets.cluster.auth_header();
        assert!(!shown.is_empty());
        for content in ["", "# none\n", "short", "two words of it"] {
            let loaded = secrets.load(Kind::ClusterSecret, &path, content.as_bytes());
            assert!(loaded.is_err(), "{content}");
            assert_eq!(secrets.cluster.auth_header(), shown);
        }
        let other = secrets.load(Kind::ClusterSecret, &path, b"second-secret\nfirst-secret");
        other.unwrap();
        assert_ne!(secrets.cluster.auth_header(), shown);
        assert!(secrets.cluster.admit(&shown).is_some());
    }
}
