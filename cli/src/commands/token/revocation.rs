//! Revokes signed tokens, at any node of the cluster.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use tidemark_client::{NodeClient, NodeError};
use tidemark_gateway::Claims;
use tidemark_protocol::node::RevokedToken;

use crate::access::{TokenArgs, UrlArgs, explain, url_help};
use crate::output::{blank_table, render_table};
use crate::terminal::note;

/// A signed token usually begins with `{"alg"` or `{"typ"` in base64.
const TOKEN_STARTS: [&str; 2] = ["eyJhbGci", "eyJ0eXAi"];
/// The number of hexadecimal digits in an identifier that `token create` makes.
const IDENTIFIER_LENGTH: usize = 32;

#[derive(clap::Args, Debug)]
pub(super) struct RevokeArgs {
    /// The token itself, or its identifier, which `tidemark token create` and the log tell
    #[arg(value_name = "TOKEN")]
    revoked: String,

    #[command(flatten)]
    node: NodeArgs,
}

#[derive(clap::Args, Debug)]
#[command(mut_arg("urls", url_help("Base URL of any node; repeat it for more")))]
pub(super) struct NodeArgs {
    #[command(flatten)]
    urls: UrlArgs,

    #[command(flatten)]
    access: TokenArgs,
}

impl NodeArgs {
    /// Sends a request to the nodes in turn, until one responds.
    async fn send<A>(
        &self,
        request: impl AsyncFn(&NodeClient) -> Result<A, NodeError>,
    ) -> anyhow::Result<A> {
        let nodes = self.access.nodes(&self.urls)?;
        let mut urls = nodes.urls.iter().peekable();
        while let Some(url) = urls.next() {
            let node = nodes.access.node(url)?;
            match request(&node).await {
                Err(NodeError::Unanswered(_)) if urls.peek().is_some() => {}
                answer => return answer.map_err(|error| explain(&node, error)),
            }
        }
        bail!("name a node with --url")
    }
}

/// Revokes a token on all nodes. Returns the text to print.
pub(super) async fn revoke(args: &RevokeArgs) -> anyhow::Result<String> {
    let token = parse_revoked_token(&args.revoked)?;
    let revoke = async |node: &NodeClient| node.revoke_token(&token).await;
    let RevokedToken { id, .. } = args.node.send(revoke).await?;
    if id != args.revoked.trim() {
        return Ok(format!("token {id} is revoked\n"));
    }
    // Nodes do not store the valid tokens, so nobody knows whether one has this identifier. The text may be a part of a secret.
    let is_digit = |it: u8| matches!(it, b'0'..=b'9' | b'a'..=b'f');
    if id.len() != IDENTIFIER_LENGTH || !id.bytes().all(is_digit) {
        note!(
            "warning: this does not look like an identifier that `tidemark token create` makes, which has {IDENTIFIER_LENGTH} \
             hexadecimal digits. If it is a part of a token, or the name of a file or a holder, the token is still valid: give the \
             whole token, or its claim jti. The text is now in the nodes' logs, so change it if it is a secret"
        );
    }
    Ok("tokens with this identifier are now refused\n".to_owned())
}

/// Lists the revoked tokens that have not expired.
pub(super) async fn list(args: &NodeArgs) -> anyhow::Result<String> {
    let tokens = args.send(async |node| node.revoked_tokens().await).await?;
    note!(
        "These are the revoked tokens. Nodes do not store the valid ones, so those cannot be listed."
    );
    let mut table = blank_table();
    table.set_header(["revoked", "expires"]);
    for RevokedToken { id, expires } in tokens {
        let expires = expires.map(Duration::from_secs);
        let expires = expires.and_then(|expires| SystemTime::UNIX_EPOCH.checked_add(expires));
        let expires = expires.map(|time| humantime::format_rfc3339_seconds(time).to_string());
        table.add_row([id, expires.unwrap_or_default()]);
    }
    Ok(render_table(table) + "\n")
}

/// Returns the revocation of a token that is given whole or by its identifier.
fn parse_revoked_token(text: &str) -> anyhow::Result<RevokedToken> {
    let parts: Vec<_> = text.trim().split('.').collect();
    let [_, claims, _] = parts[..] else {
        // A part of a token would be recorded and printed as an identifier, and the token would stay valid.
        ensure!(
            !TOKEN_STARTS.iter().any(|start| text.contains(start)),
            "this is only a part of a signed token: give all of it, or its identifier"
        );
        return Ok(RevokedToken {
            id: text.trim().to_owned(),
            expires: None,
        });
    };
    let claims = BASE64_URL_SAFE_NO_PAD.decode(claims).ok();
    let claims = claims.and_then(|claims| {
        let mut claims: serde_json::Map<_, _> = serde_json::from_slice(&claims).ok()?;
        // Drop the claim with the permissions, so that a token can be revoked even if that claim is malformed.
        claims.remove("tidemark");
        serde_json::from_value::<Claims>(claims.into()).ok()
    });
    let claims = claims.context("this has the form of a signed token, but cannot be read")?;
    let Some(id) = claims.jti else {
        bail!("the token has no identifier (jti): to revoke it, change the key that signed it");
    };
    let expires = claims.exp;
    Ok(RevokedToken { id, expires })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_gateway::SigningKey;

    use super::*;

    #[test]
    fn token_is_known_by_its_text_or_its_identifier() {
        let key = SigningKey::generate();
        let mut claims = Claims {
            jti: Some("0123".to_owned()),
            exp: Some(7),
            ..Claims::default()
        };
        let known = |expires| RevokedToken {
            id: "0123".to_owned(),
            expires,
        };
        assert_eq!(parse_revoked_token("0123\n").unwrap(), known(None));
        assert_eq!(
            parse_revoked_token(&key.sign(&claims)).unwrap(),
            known(Some(7))
        );
        assert!(parse_revoked_token(&key.sign(&claims)[..60]).is_err());
        claims.jti = None;
        let nameless = parse_revoked_token(&key.sign(&claims))
            .unwrap_err()
            .to_string();
        assert!(nameless.contains("jti"), "{nameless}");
        assert!(parse_revoked_token("a.b.c").is_err());
    }
}
