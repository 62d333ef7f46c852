//! Posts change messages to a webhook one at a time, with the headers of the Standard Webhooks specification.
//!
//! A failed post is retried, never skipped. Error messages omit the URL, which may contain a secret.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use bytes::Bytes;
use jiff::Timestamp;
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Response, StatusCode, Url};
use ring::hmac;
use tidemark_host::{Backoff, SystemRandom, jitter};
use tidemark_protocol::with_causes;

use crate::terminal::note;

const SECRET_VARIABLE: &str = "TIDEMARK_WEBHOOK_SECRET";
const KEY_BYTES_MIN: usize = 24;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(60);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

pub(super) struct Webhook {
    http: reqwest::Client,
    url: Url,
    /// Posts are signed with every key, so that a receiver can rotate its secret without downtime.
    keys: Vec<hmac::Key>,
}

/// The receiver's final response to a post, after any retries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PostOutcome {
    Accepted,
    TooLarge,
}

impl Webhook {
    pub(super) fn new(url: Url, secret_file: Option<&Path>) -> anyhow::Result<Self> {
        let http = reqwest::Client::builder()
            .timeout(RESPONSE_TIMEOUT)
            // A redirect may turn the post into a GET, whose success would lose the message.
            .redirect(Policy::none())
            .user_agent(concat!("tidemark/", env!("CARGO_PKG_VERSION")));
        let http = match url.scheme() {
            "https" => http,
            // Plain HTTP needs no CA certificates, and the system may have none to load.
            "http" => http.tls_certs_only([]),
            _ => bail!("--post takes a URL that begins with http:// or https://"),
        };
        let keys = match (secret_file, std::env::var_os(SECRET_VARIABLE)) {
            (Some(path), _) => {
                let file = tidemark_host::redact::path(path);
                let content = std::fs::read(path)
                    .with_context(|| format!("--secret-file: cannot read {file}"))?;
                parse_keys(&content).with_context(|| format!("--secret-file: cannot use {file}"))?
            }
            (None, Some(text)) => parse_keys(text.as_encoded_bytes()).context(SECRET_VARIABLE)?,
            (None, None) => {
                note!("warning: posts are not signed: use --secret-file or {SECRET_VARIABLE}");
                Vec::new()
            }
        };
        let http = http.build().context("set up HTTP")?;
        Ok(Self { http, url, keys })
    }

    /// Posts until the receiver answers 2xx or 413. Fails if it answers 410, which asks the sender to stop.
    pub(super) async fn post(&self, id: &str, body: Bytes) -> anyhow::Result<PostOutcome> {
        let mut pauses = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let (reason, asked) = match self.send(id, body.clone()).await {
                Ok(mut answer) if answer.status().is_success() => {
                    // Drain the body, so that the connection can be reused.
                    while let Ok(Some(_)) = answer.chunk().await {}
                    return Ok(PostOutcome::Accepted);
                }
                Ok(answer) if answer.status() == StatusCode::PAYLOAD_TOO_LARGE => {
                    return Ok(PostOutcome::TooLarge);
                }
                Ok(answer) if answer.status() == StatusCode::GONE => {
                    bail!("the webhook answered 410 Gone, so {id} was not delivered")
                }
                Ok(answer) => (answer.status().to_string(), retry_after(&answer)),
                Err(error) => (with_causes(&error.without_url()), None),
            };
            let pause = jitter(pauses.pause(), &SystemRandom).max(asked.unwrap_or_default());
            note!("the webhook did not accept {id}: {reason}; trying again in {pause:.1?}");
            tokio::time::sleep(pause).await;
        }
    }

    async fn send(&self, id: &str, body: Bytes) -> reqwest::Result<Response> {
        let time = Timestamp::now().as_second();
        let mut request = (self.http.post(self.url.clone()))
            .header(CONTENT_TYPE, "application/json")
            .header("webhook-id", id)
            .header("webhook-timestamp", time);
        if !self.keys.is_empty() {
            request = request.header("webhook-signature", sign(&self.keys, id, time, &body));
        }
        request.body(body).send().await
    }
}

/// Reads one secret a line. Empty lines and comments are skipped.
fn parse_keys(bytes: &[u8]) -> anyhow::Result<Vec<hmac::Key>> {
    let text = tidemark_host::credential_text(bytes);
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut keys = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let encoded = line.strip_prefix("whsec_").unwrap_or(line);
        let key = STANDARD_NO_PAD.decode(encoded.trim_end_matches('='));
        let Some(key) = key.ok().filter(|key| key.len() >= KEY_BYTES_MIN) else {
            bail!(
                "line {number} is not a secret of at least {KEY_BYTES_MIN} bytes in base64: \
                 make one with `echo whsec_$(openssl rand -base64 32)`"
            );
        };
        keys.push(hmac::Key::new(hmac::HMAC_SHA256, &key));
    }
    ensure!(!keys.is_empty(), "it holds no secret");
    Ok(keys)
}

fn sign(keys: &[hmac::Key], id: &str, time: i64, body: &[u8]) -> String {
    let signed = [format!("{id}.{time}.").as_bytes(), body].concat();
    let signature = |key| format!("v1,{}", STANDARD.encode(hmac::sign(key, &signed)));
    keys.iter().map(signature).collect::<Vec<_>>().join(" ")
}

fn retry_after(answer: &Response) -> Option<Duration> {
    let seconds = answer.headers().get(RETRY_AFTER)?.to_str().ok()?;
    Some(Duration::from_secs(seconds.parse().ok()?).min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn each_secret_signs_as_openssl_does() {
        // printf 'id.1700000000.{}' | openssl dgst -sha256 -hmac 'twenty-four bytes of key' -binary | base64
        let expected = "v1,dVO1kQsjP3U6fo1+VbeBdBsLzO3qk/wXCe5y0/JILI8=";
        let secret = STANDARD.encode("twenty-four bytes of key");
        let file = format!("\u{feff}# new\rwhsec_{secret}\r\n\r\n{secret}");
        let signatures = sign(
            &parse_keys(file.as_bytes()).unwrap(),
            "id",
            1_700_000_000,
            b"{}",
        );
        assert_eq!(signatures, format!("{expected} {expected}"));
    }

    #[test]
    fn bad_secret_is_refused_and_not_shown() {
        for text in ["", "whsec_hush", "hush, this is a long text and no base64"] {
            let error = parse_keys(text.as_bytes()).unwrap_err().to_string();
            assert!(!error.contains("hush"), "{error}");
        }
    }
}
