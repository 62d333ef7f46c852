//! How a command connects to nodes: their URLs, the token that it presents, and the certificate authorities that it trusts.
//!
//! Flags win over the environment, and both win over the saved connection. A saved token goes only to the saved URLs.

mod saved;
mod voters;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use tidemark_client::{Client, ClientBuilder, FailureKind, NodeClient, NodeError};
use tidemark_host::{credential_text, redact};
use tidemark_protocol::{failure_texts, is_loopback_host};
use tidemark_server::config::{Secret, SecretFileError};

pub(crate) use self::saved::SavedConnection;
pub use self::saved::use_configuration_folder;
use crate::terminal::note;

/// The address on which `tidemark dev` listens.
const URL_DEFAULT: &str = "http://127.0.0.1:8787";

/// How long a node may take to answer. This is longer than the node's own deadline.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The flag `--url`. A command that uses its nodes in another way changes the help with [`url_help`].
#[derive(clap::Args, Clone, Debug, Default, derive_more::Deref, derive_more::From)]
pub(crate) struct UrlArgs {
    /// Base URL of a node; more than one are tried in order [default: the saved connection, or http://127.0.0.1:8787]
    #[arg(
        long = "url",
        env = "TIDEMARK_URL",
        value_name = "URL",
        value_delimiter = ',',
        value_parser = node_url,
        help_heading = "Connection"
    )]
    urls: Vec<String>,
}

pub(crate) fn url_help(text: &str) -> impl FnOnce(clap::Arg) -> clap::Arg {
    move |flag| flag.help(format!("{text} [default: the saved connection]"))
}

/// These flags choose the nodes that a command talks to.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    pub(crate) urls: UrlArgs,

    #[command(flatten)]
    token: TokenArgs,
}

/// These flags choose the token that a command presents.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct TokenArgs {
    /// Token to present
    #[arg(
        long,
        env = "TIDEMARK_TOKEN",
        hide_env_values = true,
        value_name = "TOKEN",
        help_heading = "Connection"
    )]
    token: Option<Secret>,

    /// File with the token on its first line; wins over --token
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    token_file: Option<PathBuf>,

    #[command(flatten)]
    trust: TrustArgs,
}

/// Whose certificates a command believes.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct TrustArgs {
    /// Certificate authorities to trust, in PEM [default: the system's]
    #[arg(
        long,
        env = "TIDEMARK_TLS_CA",
        value_name = "FILE",
        help_heading = "Connection"
    )]
    tls_ca: Option<PathBuf>,
}

/// The nodes that a command talks to. There is at least one.
#[derive(Clone, Debug)]
pub(crate) struct Nodes {
    pub(crate) urls: Vec<String>,
    pub(crate) access: Access,
}

/// The token and the trusted CA certificates, read from their files.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    token: Option<Secret>,
    roots: Option<Vec<u8>>,
    /// The saved connection, whose token is used if no other was given.
    saved: Option<SavedConnection>,
    /// The URLs that the user has named or saved.
    given: Vec<String>,
}

/// Parses a node's URL. One without a scheme gets `http` on this machine, and otherwise `https`, which protects the token.
pub(crate) fn node_url(text: &str) -> Result<String, !> {
    let text = text.trim();
    if text.is_empty() || text.contains(":/") {
        return Ok(text.to_owned());
    }
    let url = reqwest::Url::parse(&format!("http://{text}")).ok();
    let is_local = url.is_some_and(|it| it.host_str().is_some_and(is_loopback_host));
    Ok(format!(
        "{}://{text}",
        if is_local { "http" } else { "https" }
    ))
}

impl NodeArgs {
    /// Fills in what the flags leave out, and reads the files that they name.
    pub(crate) fn resolve(&self) -> anyhow::Result<Nodes> {
        let urls = given_or_saved(&self.urls)?;
        self.token
            .nodes(&urls.unwrap_or_else(|| vec![URL_DEFAULT.to_owned()]))
    }

    /// Builds a client of these nodes.
    pub(crate) fn client(&self, deadline: Duration) -> anyhow::Result<Client> {
        let Nodes { urls, access } = self.resolve()?;
        let first = access.client(&urls[0]).deadline(deadline);
        Ok(urls[1..]
            .iter()
            .fold(first, |builder, url| builder.url(url))
            .build()?)
    }

    /// Returns what `tidemark login` saves of these flags.
    pub(crate) fn to_saved(&self) -> anyhow::Result<SavedConnection> {
        let Nodes { urls, access } = self.resolve()?;
        let tls_ca = self.token.trust.file(access.saved.as_ref());
        Ok(SavedConnection {
            token: access.token_for(&urls[0]).cloned(),
            tls_ca: tls_ca.map(std::path::absolute).transpose()?,
            urls,
            voters: Vec::new(),
        })
    }

    /// Formats another `tidemark` command for the same nodes, for the user to copy. It never shows a token.
    pub(crate) fn command_line(&self, words: &[&str]) -> String {
        let urls = self.urls.iter().map(|url| ["--url", url]);
        let files = [
            ("--token-file", &self.token.token_file),
            ("--tls-ca", &self.token.trust.tls_ca),
        ];
        let files = files
            .into_iter()
            .filter_map(|(flag, file)| Some([flag, file.as_ref()?.to_str()?]));
        let words = words.iter().copied().chain(urls.chain(files).flatten());
        let line = shlex::Quoter::new().allow_nul(true).join(words);
        format!("tidemark {}", line.expect("every character is allowed"))
    }
}

impl From<SavedConnection> for NodeArgs {
    fn from(saved: SavedConnection) -> Self {
        let (urls, tls_ca) = (saved.urls.into(), saved.tls_ca);
        let token = TokenArgs {
            token: saved.token,
            token_file: None,
            trust: TrustArgs { tls_ca },
        };
        Self { urls, token }
    }
}

/// Returns the given URLs, or else the saved ones, if there are any.
fn given_or_saved(urls: &[String]) -> anyhow::Result<Option<Vec<String>>> {
    match urls {
        [] => Ok(SavedConnection::get()?.map(|saved| saved.urls.clone())),
        urls => Ok(Some(urls.to_vec())),
    }
}

impl Access {
    /// Returns a client builder for the node at `url`.
    pub(crate) fn client(&self, url: &str) -> ClientBuilder {
        let mut builder = Client::builder(url).learned_from(&self.given);
        if let Some(token) = self.token_for(url) {
            builder = builder.token(token.reveal());
        }
        if let Some(roots) = &self.roots {
            builder = builder.root_certificates(roots.clone());
        }
        builder
    }

    /// Returns a copy that presents the token for `url` to every node, not only to the saved URLs.
    pub(crate) fn with_token_for(&self, url: &str) -> Self {
        let token = self.token_for(url).cloned();
        Self {
            token,
            ..self.clone()
        }
    }

    pub(crate) fn has_token_for(&self, url: &str) -> bool {
        self.token_for(url).is_some()
    }

    /// Returns the token to send to `url`, which may be untrusted. The saved token is only used for saved URLs.
    fn token_for(&self, url: &str) -> Option<&Secret> {
        let saved = self.saved.as_ref().filter(|saved| saved.has_url(url));
        self.token.as_ref().or_else(|| saved?.token.as_ref())
    }

    /// Builds a client that sends requests only to the node at `url`.
    pub(crate) fn node(&self, url: &str) -> anyhow::Result<NodeClient> {
        let builder = self.client(url).connect_wait(RESPONSE_TIMEOUT);
        Ok(builder.build_for_node(RESPONSE_TIMEOUT)?)
    }
}

impl TokenArgs {
    /// Reads the files that the arguments name, and ignores the saved connection.
    pub(crate) fn access(&self) -> anyhow::Result<Access> {
        self.trust.access(self.read_token()?, None)
    }

    /// Returns the nodes at these URLs, or else the saved ones.
    pub(crate) fn nodes(&self, urls: &[String]) -> anyhow::Result<Nodes> {
        self.trust
            .nodes_with_saved(urls, self.read_token()?, SavedConnection::get()?)
    }

    /// Like [`Self::nodes`], for a command that queries every node. It first updates the saved list of voters.
    pub(crate) async fn refresh_nodes(&self, urls: &[String]) -> anyhow::Result<Nodes> {
        let nodes = self.nodes(urls)?;
        let Some(saved) = nodes.access.saved.as_ref().filter(|_| urls.is_empty()) else {
            return Ok(nodes);
        };
        let Some(new) = saved.with_present_voters(&nodes.access).await else {
            return Ok(nodes);
        };
        match SavedConnection::path().and_then(|path| new.write(&path)) {
            Ok(()) => note!(
                "note: the saved connection now has the voters {}",
                new.voters.join(", ")
            ),
            Err(error) => note!("warning: cannot save the present voters: {error:#}"),
        }
        let (urls, mut access) = (new.urls.clone(), nodes.access);
        access.saved = Some(new);
        Ok(Nodes { urls, access })
    }

    fn read_token(&self) -> Result<Option<Secret>, SecretFileError> {
        first_secret(self.token_file.as_deref(), self.token.as_ref())
    }
}

impl TrustArgs {
    /// Returns an `Access` without a token, and ignores the saved connection.
    pub(crate) fn anonymous(&self) -> anyhow::Result<Access> {
        self.access(None, None)
    }

    /// Like [`TokenArgs::nodes`], for a command that presents only this secret.
    pub(crate) fn nodes(&self, urls: &[String], secret: Option<Secret>) -> anyhow::Result<Nodes> {
        let mut nodes = self.nodes_with_saved(urls, secret, SavedConnection::get()?)?;
        nodes.access.saved = None;
        Ok(nodes)
    }

    fn nodes_with_saved(
        &self,
        urls: &[String],
        token: Option<Secret>,
        saved: Option<&SavedConnection>,
    ) -> anyhow::Result<Nodes> {
        let urls = match (urls, saved) {
            ([], Some(saved)) => saved.urls.clone(),
            ([], None) => bail!("name a node with --url, or save one with `tidemark login URL`"),
            (urls, _) => urls.to_vec(),
        };
        // A client sends one token to all of its nodes, so use the saved token only if every URL is saved.
        let saved = saved.filter(|saved| urls.iter().all(|url| saved.has_url(url)));
        let mut access = self.access(token, saved)?;
        access.given.clone_from(&urls);
        Ok(Nodes { urls, access })
    }

    fn access(
        &self,
        token: Option<Secret>,
        saved: Option<&SavedConnection>,
    ) -> anyhow::Result<Access> {
        let roots = self.file(saved).map(|path| {
            std::fs::read(path)
                .map(|it| credential_text(&it).into_bytes())
                .with_context(|| format!("--tls-ca: cannot read {}", redact::path(path)))
        });
        let (roots, saved) = (roots.transpose()?, saved.cloned());
        Ok(Access {
            token,
            roots,
            saved,
            given: Vec::new(),
        })
    }

    fn file<'a>(&'a self, saved: Option<&'a SavedConnection>) -> Option<&'a Path> {
        self.tls_ca.as_deref().or_else(|| saved?.tls_ca.as_deref())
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

/// Turns a failed request to a node into an error message for the user.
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

/// Hints for errors that can only be recognized by their text: those of the TLS library and of earlier versions.
const HINTS: [(&str, &str); 2] = [
    (
        "invalid peer certificate: UnknownIssuer",
        "name the cluster's authority: --tls-ca FILE or TIDEMARK_TLS_CA; `tidemark login` saves it",
    ),
    (
        failure_texts::UNKNOWN_ROUTE,
        "either the URL has a wrong path, or the node or its leader runs an earlier version that lacks this command",
    ),
];

/// Returns advice on an error that the connection's settings or a node's version caused.
pub(crate) fn hint(error: &anyhow::Error) -> Option<&'static str> {
    if failure_kinds(error).any(|kind| kind == FailureKind::Unauthenticated) {
        return Some(
            "the node wants a token that it knows: --token-file FILE, --token TOKEN, or TIDEMARK_TOKEN; `tidemark login` saves it",
        );
    }
    let text = format!("{error:#}");
    let found = HINTS.iter().find(|(words, _)| text.contains(words));
    found.map(|&(_, hint)| hint)
}

/// Returns the kinds of the client's failures among the causes of an error.
pub(crate) fn failure_kinds(error: &anyhow::Error) -> impl Iterator<Item = FailureKind> {
    let causes = error.chain().filter_map(|cause| cause.downcast_ref());
    causes.filter_map(tidemark_client::Error::kind)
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
    fn saved_token_goes_only_to_the_saved_urls() {
        let own = "https://db.example";
        let saved = SavedConnection {
            urls: vec![own.to_owned()],
            token: Some("saved-token".parse().unwrap()),
            tls_ca: None,
            voters: Vec::new(),
        };
        let check = |urls: &[&str], given: Option<&str>, asked, expected| {
            let urls: Vec<_> = urls.iter().map(ToString::to_string).collect();
            let given = given.map(|token| token.parse().unwrap());
            let nodes = TrustArgs::default().nodes_with_saved(&urls, given, Some(&saved));
            let access = nodes.unwrap().access;
            assert_eq!(
                access.token_for(asked).map(Secret::reveal),
                expected,
                "{urls:?}, {asked}"
            );
        };
        check(&[], None, own, Some("saved-token"));
        check(&["https://db.example/"], None, own, Some("saved-token"));
        check(&[], Some("given-token"), own, Some("given-token"));
        for other in [
            "http://db.example",
            "https://db.example:444",
            "https://db.example.test",
            "https://db.example/other",
        ] {
            check(&[other], None, other, None);
            check(&[own, other], None, own, None);
            check(&[], None, other, None);
        }
    }

    #[test]
    fn url_without_a_scheme_is_plain_only_on_this_machine() {
        for (given, meant) in [
            ("localhost:8787", "http://localhost:8787"),
            (" 127.0.0.1:8787/", "http://127.0.0.1:8787/"),
            ("[::1]:8787", "http://[::1]:8787"),
            ("db.example:8787", "https://db.example:8787"),
            ("localhost.example", "https://localhost.example"),
            ("http://db.example", "http://db.example"),
        ] {
            assert_eq!(node_url(given), Ok(meant.to_owned()));
        }
    }

    #[test]
    fn unknown_authority_and_earlier_version_get_advice() {
        let advice = |cause: &'static str| hint(&anyhow!(cause).context("ask the node"));
        for (cause, words) in [
            (
                "client error (Connect): invalid peer certificate: UnknownIssuer",
                "--tls-ca",
            ),
            ("No route for that URI (code 7000)", "earlier version"),
        ] {
            assert!(advice(cause).unwrap().contains(words), "{cause}");
        }
        assert_eq!(advice("invalid peer certificate: Expired"), None);
    }

    #[test]
    fn a_command_that_was_given_tls_asks_no_node_without_it() {
        let (trust, given) = (TrustArgs { tls_ca: None }, ["https://a.example".to_owned()]);
        let nodes = trust.nodes_with_saved(&given, "a-long-token".parse().ok(), None);
        let refused = nodes
            .unwrap()
            .access
            .node("http://b.example")
            .err()
            .unwrap();
        assert!(format!("{refused:#}").contains("has no TLS"), "{refused:#}");
    }

    #[test]
    fn first_token_of_the_file_is_presented() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens");
        std::fs::write(&path, "# for the shop\nshop-token-1\nother-token\n").unwrap();
        let file = ["--token-file", path.to_str().unwrap()];
        // The file wins over `--token`, which may come from the environment.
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
