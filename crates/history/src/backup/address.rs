//! Recognizes a store's address that is spelled as another tool takes it, or that was damaged on its way to the node.
//!
//! Such an address is valid, but names another place than its writer meant. A new backup refuses it. A backup that is already in
//! that place goes on and can be recovered, so an address is always used as it is written.

use std::net::Ipv4Addr;

/// How to write an address.
const ADVICE: &str = "Write s3://BUCKET/PREFIX or file:///FOLDER. The variables AWS_ENDPOINT_URL, AWS_REGION, AWS_ACCESS_KEY_ID and \
    AWS_SECRET_ACCESS_KEY give the rest, such as AWS_ENDPOINT_URL=https://s3.example.com. Those for the store of a jurisdiction end \
    with its name, such as _EU";

/// The domains of well-known stores. Other names with dots may be those of buckets.
const STORE_DOMAINS: [&str; 10] = [
    ".amazonaws.com",
    ".backblazeb2.com",
    ".cloudflarestorage.com",
    ".digitaloceanspaces.com",
    ".googleapis.com",
    ".linodeobjects.com",
    ".scw.cloud",
    ".tigris.dev",
    ".wasabisys.com",
    ".your-objectstorage.com",
];

/// Checks the URL of a new backup's store. The error says what is wrong, and how to write it.
pub fn check_url(url: &str) -> Result<(), String> {
    let fault = match (url.strip_prefix("s3://"), url.strip_prefix("file://")) {
        (Some(place), _) => bucket_fault(place).or_else(|| text_fault(place)),
        (_, Some(folder)) => folder_fault(folder).or_else(|| text_fault(folder)),
        (None, None) => Some("it begins with neither file:/// nor s3://"),
    };
    fault.map_or(Ok(()), |fault| Err(format!("{fault}. {ADVICE}")))
}

/// Like [`check_url`], for the endpoint of a bucket.
pub(super) fn check_endpoint(endpoint: &str) -> Result<(), String> {
    match endpoint.contains(['@', '?', '#']) {
        true => Err(format!(
            "its endpoint has a login or settings, which are not read there. {ADVICE}"
        )),
        false => Ok(()),
    }
}

fn bucket_fault(place: &str) -> Option<&'static str> {
    let bucket = place.split('/').next().unwrap_or_default();
    let host = bucket.to_ascii_lowercase();
    let is_of_name = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    if bucket.is_empty() {
        Some("it names no bucket")
    } else if bucket.contains('@') || (bucket.contains(':') && place.contains('@')) {
        Some("keys in it are not read, but count as part of the bucket's name")
    } else if place.contains(['?', '#']) || (place.contains(['&', ';']) && place.contains('=')) {
        Some("settings in it are not read, but count as part of the prefix")
    } else if bucket.contains(':')
        || host == "localhost"
        || host.parse::<Ipv4Addr>().is_ok()
        || STORE_DOMAINS.iter().any(|domain| host.ends_with(domain))
    {
        Some("it has a host or an ARN where the name of the bucket belongs")
    } else if !bucket.chars().all(is_of_name) {
        text_fault(bucket).or(Some(
            "the name of a bucket has only letters, digits, '-', '.' and '_'",
        ))
    } else {
        None
    }
}

fn folder_fault(folder: &str) -> Option<&'static str> {
    if !folder.starts_with('/') || folder == "/" || folder.starts_with("/~/") {
        Some("a folder is named by its whole path, like file:///srv/tidemark")
    } else if folder.contains('?') && folder.contains('=') {
        Some("settings in it are not read, but count as part of the folder's name")
    } else {
        None
    }
}

/// Finds what a shell, a template or a file of variables has left in an address.
fn text_fault(text: &str) -> Option<&'static str> {
    let after = |sign| text.split(sign).skip(1);
    let is_escape = |rest: &str| {
        let digits = rest.as_bytes().first_chunk::<2>();
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    let is_variable = |rest: &str| rest.starts_with(|it: char| it.is_uppercase() || it == '(');
    // systemd's specifiers and those of `date` have one letter.
    let is_specifier = |rest: &str| {
        rest.bytes().take_while(u8::is_ascii_alphabetic).count() == 1 && !is_escape(rest)
    };
    let is_setting = |rest: &str| {
        let is_of_name = |it: char| it.is_ascii_alphanumeric() || it == '_' || it == '-';
        let after_name = rest.trim_start_matches(is_of_name);
        after_name.len() < rest.len() && after_name.starts_with('=')
    };
    if text.ends_with([' ', '\'']) || text.contains(|it: char| it.is_control() || it == '"') {
        Some("it has a quote, a line end or a final space, which would count as part of the name")
    } else if text.contains(" --") || text.contains("://") {
        Some("it has another flag or address in it")
    } else if after(' ').any(is_setting) {
        Some("settings after it are not read, but count as part of the name")
    } else if text.contains(['{', '<'])
        || after('$').any(is_variable)
        || after('%').any(is_specifier)
    {
        Some("it has a variable or a placeholder that nothing has replaced")
    } else if after('%').any(is_escape) {
        Some("escapes such as %20 are not decoded, so it needs the characters themselves")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn ordinary_addresses_pass() {
        for url in [
            "s3://backups",
            "s3://backups.example.com/a/b/",
            "s3://Old_Bucket/env=prod",
            "s3://backups/My Shop/env=prod/50%off",
            "s3://backups/me@example.com/12:00/100%",
            "file:///mnt/My Disk #2/c$/tidemark",
        ] {
            assert_eq!(check_url(url), Ok(()), "{url}");
        }
    }

    #[test]
    fn spellings_of_other_tools_are_named() {
        for (url, fault) in [
            ("s3://b/x?endpoint=a:9000&forcePathStyle=true", "settings"),
            ("s3://b?region=auto", "settings"),
            ("s3://b/x;region=auto", "settings"),
            ("s3://b/x#eu", "settings"),
            ("file:///srv/x?create_dir=true", "settings"),
            ("s3://id:se/cret@b/x", "keys"),
            ("s3://minio:9000/b/x", "host"),
            ("s3://10.0.0.1/b/x", "host"),
            ("s3://https://minio/b", "host"),
            ("s3://b.s3.eu-west-1.amazonaws.com/x", "host"),
            ("s3://arn:aws:s3:::b/x", "ARN"),
            ("https://s3.example.com/b/x", "neither"),
            ("gs://b/x", "neither"),
            ("s3:///x", "no bucket"),
            ("s3://my bucket/x", "only letters"),
            ("s3://b/x ", "final space"),
            ("file:///srv/x\r", "line end"),
            ("s3://b/x --backup-key k", "another flag"),
            ("s3://${BUCKET}/x", "variable"),
            ("s3://b/$(CELL)", "variable"),
            ("s3://b/%H", "variable"),
            ("file:///srv/%i-backup", "variable"),
            ("s3://b/x AWS_REGION=eu", "settings"),
            ("file:///srv/my%20disk", "not decoded"),
            ("file://~/x", "whole path"),
        ] {
            let error = check_url(url).unwrap_err();
            let (said, _) = error.split_once(ADVICE).unwrap();
            assert!(said.contains(fault), "{url}: {said}");
        }
    }
}
