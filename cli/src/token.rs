//! How a command of this program comes to nodes: the token that it presents, given directly or in a file, and whose
//! certificates it believes.

use std::path::PathBuf;

use tidemark_client::{Client, ClientBuilder, FailureKind};
use tidemark_server::config::{Secret, SecretFileError};

use crate::tls::TrustArgs;

/// Which token to present.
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

/// What the arguments say, once their files are read.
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

    /// The token to present.
    pub(crate) fn token(&self) -> Option<&str> {
        self.token.as_ref().map(Secret::reveal)
    }
}

impl TokenArgs {
    /// For HTTP without the Rust client.
    pub(crate) fn http(&self) -> anyhow::Result<reqwest::ClientBuilder> {
        self.trust.http()
    }

    /// The way to nodes.
    pub(crate) fn access(&self) -> anyhow::Result<Access> {
        Ok(Access {
            token: self.read()?,
            roots: self.trust.read()?,
        })
    }

    /// The token; none where none is asked for.
    fn read(&self) -> Result<Option<Secret>, SecretFileError> {
        match &self.token_file {
            Some(path) => Ok(Secret::read_file(path)?.into_iter().next()),
            None => Ok(self.token.clone()),
        }
    }
}

/// How to present a token, after an error for want of the right one.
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
            let token = parse(line).read().unwrap().unwrap();
            assert_eq!(token.reveal(), "shop-token-1");
        }
        let missing = parse(&["--token-file", "/nowhere/at/all"]);
        assert!(matches!(missing.read(), Err(SecretFileError::Read { .. })));
    }
}
