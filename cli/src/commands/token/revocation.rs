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
    /// The whole token, or the identifier that `tidemark token create` and the log tell. A token's name is neither
    #[arg(value_name = "TOKEN", required_unless_present = "jti")]
    revoked: Option<String>,

    /// The identifier of another issuer's token, in whatever form. Nobody can check that a token has it
    #[arg(long, value_name = "ID", conflicts_with = "revoked")]
    jti: Option<String>,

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
    let text = args.revoked.as_deref().unwrap_or_default().trim();
    let token = (args.jti.as_deref()).map_or_else(|| parse_revoked_token(text), by_identifier)?;
    let RevokedToken { id, expires } = token;
    // Only a node knows whether its keys have signed the token, so it gets all of it.
    let whole = (args.jti.is_none() && id != text).then_some(text);
    let body = serde_json::json!({ "id": id, "expires": expires, "token": whole });
    let path = "/tidemark/v1/tokens/revoked";
    let revoke = async |node: &NodeClient| node.post_json::<serde_json::Value>(path, &body).await;
    args.node.send(revoke).await?;
    if whole.is_some() {
        return Ok(format!("token {id} is revoked\n"));
    }
    // Nodes do not store the valid tokens, so nobody knows whether one has this identifier.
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

fn by_identifier(id: &str) -> anyhow::Result<RevokedToken> {
    // It would be recorded and printed as an identifier, and the token would stay valid.
    ensure!(
        !TOKEN_STARTS.iter().any(|start| id.contains(start)),
        "this is a signed token or a part of one, and no identifier: give the whole token, without --jti"
    );
    Ok(RevokedToken {
        id: id.to_owned(),
        expires: None,
    })
}

/// Returns the revocation of a token that is given whole, or by an identifier of `token create`.
fn parse_revoked_token(text: &str) -> anyhow::Result<RevokedToken> {
    let parts: Vec<_> = text.split('.').collect();
    let [_, claims, _] = parts[..] else {
        // The text may be a secret, so the error does not repeat it.
        let is_digit = |it: u8| matches!(it, b'0'..=b'9' | b'a'..=b'f');
        ensure!(
            text.len() == IDENTIFIER_LENGTH && text.bytes().all(is_digit),
            "nothing is revoked, because this is neither a whole signed token nor an identifier of {IDENTIFIER_LENGTH} hexadecimal \
             digits. Nodes do not know tokens by their names, and a plain token ends when it leaves their token files. For another \
             issuer's identifier, use --jti"
        );
        return by_identifier(text);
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
        assert_eq!(by_identifier("0123").unwrap(), known(None));
        assert!(by_identifier(&key.sign(&claims)).is_err());
        assert!(parse_revoked_token(&"0a".repeat(16)).is_ok());
        for unknown in ["", "0123", "contractor", "alice.jwt", &"0A".repeat(16)] {
            assert!(parse_revoked_token(unknown).is_err(), "{unknown}");
        }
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
