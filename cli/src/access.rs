//! How a command connects to nodes: the token that it presents, and the authorities that it trusts.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use tidemark_client::{Client, ClientBuilder, FailureKind, NodeClient, NodeError};
use tidemark_server::config::{Secret, SecretFileError};

/// How long a node may take to answer. This is longer than the node's own deadline.
const ANSWER_WAIT: Duration = Duration::from_secs(60);

/// These flags choose the token that a command presents.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct TokenArgs {
    /// Token to present
    #[arg(
        long,
        env = "TIDEMARK_TOKEN",
        hide_env_values = true,
        value_name = "TOKEN"
    )]
    token: Option<Secret>,

    /// File whose first token to present: one a line, as nodes have it. Wins over a token given directly
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,

    #[command(flatten)]
    trust: TrustArgs,
}

/// Whose certificates a command believes.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct TrustArgs {
    /// File with the authorities in PEM whose certificates are believed at https:// URLs, and no others
    /// [default: those of the system]
    #[arg(long, env = "TIDEMARK_TLS_CA", value_name = "FILE")]
    tls_ca: Option<PathBuf>,
}

/// The token and the authorities, read from their files.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    token: Option<Secret>,
    roots: Option<Vec<u8>>,
}

impl Access {
    /// Sets up a client that asks the node at `url`.
    pub(crate) fn client(&self, url: &str) -> ClientBuilder {
        let mut builder = Client::builder(url);
        if let Some(token) = &self.token {
            builder = builder.token(token.reveal());
        }
        if let Some(roots) = &self.roots {
            builder = builder.root_certificates(roots.clone());
        }
        builder
    }

    /// Builds a client for one question to the node at `url`.
    pub(crate) fn node(&self, url: &str) -> anyhow::Result<NodeClient> {
        let builder = self.client(url).connect_wait(ANSWER_WAIT);
        Ok(builder.build_for_node(ANSWER_WAIT)?)
    }
}

impl TokenArgs {
    /// Reads the files that the arguments name.
    pub(crate) fn access(&self) -> anyhow::Result<Access> {
        let token = first_secret(self.token_file.as_deref(), self.token.as_ref())?;
        self.trust.access(token)
    }
}

impl TrustArgs {
    /// Reads the file that the arguments name.
    pub(crate) fn access(&self, token: Option<Secret>) -> anyhow::Result<Access> {
        let roots = self.tls_ca.as_ref().map(|path| {
            std::fs::read(path)
                .with_context(|| format!("--tls-ca: cannot read '{}'", path.display()))
        });
        let roots = roots.transpose()?;
        Ok(Access { token, roots })
    }
}

/// Returns the first secret in `file` if a file is named, and otherwise `given`.
pub(crate) fn first_secret(
    file: Option<&Path>,
    given: Option<&Secret>,
) -> Result<Option<Secret>, SecretFileError> {
    match file {
        Some(path) => Ok(Secret::read_file(path)?.into_iter().next()),
        None => Ok(given.cloned()),
    }
}

/// Words the failure of a question to a node for the user.
pub(crate) fn explain(node: &NodeClient, error: NodeError) -> anyhow::Error {
    let url = node.url();
    let context = match &error {
        NodeError::Rejected(answer) => {
            let status = answer.status_line();
            return match answer.messages().as_slice() {
                [] => anyhow!("{url} answered {status}, and not as a node does"),
                messages => anyhow!("{url} answered {status}: {}", messages.join("; ")),
            };
        }
        NodeError::Malformed(_) => format!("{url} answered 200 OK, and not as a node does"),
        NodeError::Broken(_) => "read the answer".to_owned(),
        NodeError::Invalid(_) | NodeError::Unanswered(_) | NodeError::File(_) | _ => {
            format!("ask {url}")
        }
    };
    anyhow::Error::new(error).context(context)
}

/// Returns a hint on how to present a token, if the error is that a node wanted one.
pub(crate) fn hint(error: &anyhow::Error) -> Option<&'static str> {
    let kinds = error.chain().filter_map(|cause| cause.downcast_ref());
    let is_refused = kinds
        .filter_map(tidemark_client::Error::kind)
        .any(|kind| kind == FailureKind::Unauthenticated);
    is_refused.then_some(
        "the node wants a token that it knows: --token-file FILE, --token TOKEN, or TIDEMARK_TOKEN",
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use clap::Parser;

    use super::*;

    #[derive(Parser, Debug)]
    struct Line {
        #[command(flatten)]
        token: TokenArgs,
    }

    fn parse(line: &[&str]) -> TokenArgs {
        let line = std::iter::once("x").chain(line.iter().copied());
        Line::try_parse_from(line).unwrap().token
    }

    #[test]
    fn first_token_of_the_file_is_presented() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens");
        std::fs::write(&path, "# for the shop\nshop-token-1\nother-token\n").unwrap();
        let file = ["--token-file", path.to_str().unwrap()];
        // The second may as well come from the environment.
        for line in [&file[..], &[&file[..], &["--token", "some-token"]].concat()] {
            let token = parse(line).access().unwrap().token.unwrap();
            assert_eq!(token.reveal(), "shop-token-1");
        }
        let missing = parse(&["--token-file", "/nowhere/at/all"]);
        let error = missing.access().unwrap_err();
        assert!(matches!(
            error.downcast_ref(),
            Some(SecretFileError::Read { .. })
        ));
    }
}
