//! Builds an S3 client from the `AWS_…` environment variables.
//!
//! A jurisdiction (a data residency area) can have its own bucket, configured by variables with a suffix, such as `AWS_REGION_EU`.
//! These override the general variable and its aliases: `AWS_ENDPOINT_URL_EU` also overrides `AWS_ENDPOINT_URL_S3`. An empty value
//! unsets the setting.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::client::HttpConnector;
use object_store::{ClientConfigKey, ClientOptions, ObjectStore, RetryConfig};
use reqwest::Url;
use tidemark_protocol::with_causes;

use super::REQUEST_TIMEOUT;
use super::http_client::CaFiles;
use super::versions::VersionLister;

/// The time limit for the S3 client's internal retries. It is short because callers have their own, logged retries.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// The variable that names a file of CA certificates. `object_store` does not support it.
const CA_BUNDLE: &str = "AWS_CA_BUNDLE";
/// Pairs of keys that `object_store` treats as distinct, though they configure the same thing.
const SYNONYMS: [[Key; 2]; 2] = [
    [Key::Endpoint, Key::S3Endpoint],
    [Key::Region, Key::DefaultRegion],
];

/// Environment variables by name.
pub(super) type Variables = BTreeMap<String, String>;

/// The `AWS_…` variables of this process.
pub(super) fn variables() -> Variables {
    let all = std::env::vars_os();
    let all =
        all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    all.filter(|(name, _)| name.starts_with("AWS_")).collect()
}

/// The clients of one bucket.
pub(super) struct Bucket {
    pub(super) client: Arc<dyn ObjectStore>,
    /// A client that sends a checksum with each upload. Some stores require one, and others reject it.
    pub(super) checksummed: Arc<dyn ObjectStore>,
    pub(super) versions: VersionLister,
    /// `None`: the bucket is at AWS.
    pub(super) endpoint: Option<String>,
}

impl Bucket {
    /// Creates the clients, without sending a request. The error names the invalid setting.
    pub(super) fn open(
        name: &str,
        variables: &Variables,
        jurisdiction: Option<&str>,
        tls_ca: Option<&Path>,
    ) -> Result<Self, String> {
        let own = jurisdiction.map(|name| jurisdiction_variables(variables, name));
        let own = own.unwrap_or_default();
        let settings = settings(variables, &own);
        // Require keys: without them `object_store` queries the cloud metadata address, which is untrusted outside that cloud.
        for key in [Key::AccessKeyId, Key::SecretAccessKey] {
            if !settings.contains_key(&key) {
                let name = key.as_ref().to_ascii_uppercase();
                return Err(format!("the variable {name} is not set"));
            }
        }
        // `object_store` panics if it cannot put one of these into a header.
        for key in [
            Key::AccessKeyId,
            Key::SecretAccessKey,
            Key::Token,
            Key::Region,
            Key::DefaultRegion,
        ] {
            let is_stray = |it: char| it.is_control() || it == '\u{feff}';
            if settings.get(&key).is_some_and(|it| it.contains(is_stray)) {
                let name = key.as_ref().to_ascii_uppercase();
                return Err(format!(
                    "the variable {name} has a line end or another invisible character: remove it"
                ));
            }
        }
        let endpoint = endpoint(&settings)?;

        tidemark_net::install_crypto_provider();
        let mut authorities = CaFiles::default();
        if let Some(path) = tls_ca {
            authorities.add("--tls-ca", path.to_owned())?;
        }
        let bundle = own.get(CA_BUNDLE).or_else(|| variables.get(CA_BUNDLE));
        if let Some(path) = bundle.filter(|path| !path.is_empty()) {
            authorities.add(CA_BUNDLE, path.into())?;
        }

        // These are defaults, which the variables override. The scheme of the endpoint says whether it has TLS.
        let mut options = ClientOptions::new()
            .with_timeout(REQUEST_TIMEOUT)
            .with_allow_http(true);
        let mut builder = AmazonS3Builder::new();
        for (key, value) in settings {
            if let Key::Client(key) = key {
                options = options.with_config(key, value);
            } else {
                builder = builder.with_config(key, value);
            }
        }
        let wrong = |error: object_store::Error| {
            format!("an AWS_… variable is wrong: {}", with_causes(&error))
        };
        let http = authorities.connect(&options).map_err(wrong)?;
        let builder = builder
            .with_client_options(options)
            .with_bucket_name(name)
            .with_http_connector(authorities)
            .with_retry(RetryConfig {
                max_retries: 3,
                retry_timeout: RETRY_TIMEOUT,
                ..RetryConfig::default()
            });
        let build = |builder: AmazonS3Builder| builder.build().map(Arc::new).map_err(wrong);
        let client = build(builder.clone())?;
        Ok(Self {
            versions: VersionLister(Arc::clone(&client), http),
            client,
            checksummed: build(builder.with_checksum_algorithm(Checksum::SHA256))?,
            endpoint,
        })
    }
}

/// Returns the variables with a jurisdiction's suffix, such as `_EU`, with the suffix removed.
fn jurisdiction_variables(all: &Variables, jurisdiction: &str) -> Variables {
    let end = format!("_{}", jurisdiction.to_ascii_uppercase().replace('-', "_"));
    let own = all.iter().filter_map(|(name, value)| {
        let name = name.strip_suffix(&end)?;
        Some((name.to_owned(), value.clone()))
    });
    own.collect()
}

/// Merges the `general` variables with a store's `own`, which take precedence.
fn settings(general: &Variables, own: &Variables) -> HashMap<Key, String> {
    let parse = |variables: &Variables| -> HashMap<Key, String> {
        // Unknown names are for other programs.
        let known = variables.iter().filter_map(|(name, value)| {
            Some((name.to_ascii_lowercase().parse().ok()?, value.clone()))
        });
        known.collect()
    };
    let (mut settings, own) = (parse(general), parse(own));
    for names in SYNONYMS {
        if names.iter().any(|name| own.contains_key(name)) {
            settings.retain(|name, _| !names.contains(name));
        }
    }
    // A session token belongs to one key, and must not be sent with another.
    let own_key = own.get(&Key::AccessKeyId);
    if own_key.is_some() && own_key != settings.get(&Key::AccessKeyId) {
        settings.remove(&Key::Token);
    }
    settings.extend(own);
    settings.retain(|_, value| !value.is_empty());
    settings
}

/// Returns the configured endpoint, if any. Fails if the client cannot use it.
fn endpoint(settings: &HashMap<Key, String>) -> Result<Option<String>, String> {
    let endpoint = settings.get(&Key::S3Endpoint);
    let Some(endpoint) = endpoint.or_else(|| settings.get(&Key::Endpoint)) else {
        return Ok(None);
    };
    let url = Url::parse(endpoint).ok();
    let url = url.filter(|_| !endpoint.contains(char::is_whitespace));
    let allow_http = settings.get(&Key::Client(ClientConfigKey::AllowHttp));
    let is_off = |value: &String| {
        ["false", "0", "off", "no", "n"].contains(&value.to_ascii_lowercase().as_str())
    };
    match url.as_ref().map(Url::scheme) {
        Some("http") if allow_http.is_some_and(is_off) => Err(format!(
            "the endpoint '{endpoint}' has no TLS, and AWS_ALLOW_HTTP forbids that"
        )),
        Some("http" | "https") => Ok(Some(endpoint.clone())),
        _ => Err(format!(
            "the endpoint '{endpoint}' is no URL: set AWS_ENDPOINT_URL to one like https://s3.example.com"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A jurisdiction's data and credentials must not be sent to the general store.
    #[test]
    fn setting_of_a_jurisdiction_wins_under_every_name() {
        for (variables, expected) in [
            ("ENDPOINT_URL_S3=us ENDPOINT_URL_EU=eu", "aws_endpoint=eu"),
            ("ENDPOINT_URL=us ENDPOINT_EU=eu", "aws_endpoint=eu"),
            (
                "ENDPOINT_URL=us ENDPOINT_URL_S3_EU=eu",
                "aws_endpoint_url_s3=eu",
            ),
            ("ENDPOINT_URL_S3=us ENDPOINT_URL_EU=", ""),
            ("REGION=us DEFAULT_REGION_EU=eu", "aws_default_region=eu"),
            ("TOKEN=us SESSION_TOKEN_EU=eu", "aws_session_token=eu"),
            (
                "ACCESS_KEY_ID=us SESSION_TOKEN=us ACCESS_KEY_ID_EU=eu",
                "aws_access_key_id=eu",
            ),
            ("TIMEOUT=5s REGION_FEDRAMP=us", "timeout=5s"),
        ] {
            let all = variables.split(' ').filter_map(|pair| pair.split_once('='));
            let all = all.map(|(name, value)| (format!("AWS_{name}"), value.to_owned()));
            let all: Variables = all.collect();
            let found = settings(&all, &jurisdiction_variables(&all, "eu")).into_iter();
            let found = found.map(|(key, value)| format!("{}={value}", key.as_ref()));
            assert_eq!(found.collect::<String>(), expected, "{variables}");
        }
    }
}
