//! Keeps secrets out of messages.
//!
//! The errors of parsers quote their input, and people give a secret where the name of its file belongs. So a reader of secrets
//! never passes on a parser's error or an unread path, but describes them with these functions. [`secrets`] is applied to all
//! log lines and errors, for the secrets that can be recognized anywhere.

use std::path::Path;

/// Stands for a secret in a message.
pub const HIDDEN: &str = "***";

/// A name with one of these extensions is a file's, and no secret.
const EXTENSIONS: [&str; 8] = ["cer", "conf", "crt", "json", "key", "pem", "toml", "txt"];
/// A parameter of a URL is a secret if its name contains one of these.
const SECRET_NAMES: [&str; 6] = ["credential", "key", "pass", "secret", "sig", "token"];

/// Returns the path of a file of secrets in quotes, or a description if it may be the secret itself.
pub fn path(path: &Path) -> String {
    match path.symlink_metadata().is_ok() || looks_like_path(path) {
        true => format!("'{}'", path.display()),
        false => "a file whose name is not shown, because it may be the secret itself".to_owned(),
    }
}

fn looks_like_path(path: &Path) -> bool {
    let text = path.to_string_lossy();
    if text.contains("-----") || text.contains(['\n', '{', '"']) {
        return false;
    }
    let extension = path.extension().and_then(|it| it.to_str());
    // Base64 has slashes too, but it has capitals, and begins with no folder that exists.
    let mut folders = path.ancestors().filter(|it| it.parent().is_some());
    let has_folder = !text.contains(char::is_uppercase) || folders.any(Path::is_dir);
    extension.is_some_and(|it| EXTENSIONS.contains(&it)) || (text.contains('/') && has_folder)
}

/// Says why a text that a parser of PEM has refused is no PEM.
pub fn pem_error(text: &str) -> &'static str {
    let count = |marker| text.matches(marker).count();
    let has_more = |line: &str| line.contains("-----END") || line.contains("\\n");
    let mut first_lines = text.lines().filter(|line| line.contains("-----BEGIN"));
    if count("-----BEGIN") == 0 {
        "it has no line -----BEGIN …-----"
    } else if first_lines.any(has_more) {
        "its line ends are lost, or are written as \\n: write the file with its lines as they were, and put a shell's variable in \
         double quotes"
    } else if count("-----END") < count("-----BEGIN") {
        "it is cut off before its line -----END …-----: copy it again"
    } else {
        "its PEM is damaged: copy it again, without quotes or other additions"
    }
}

/// Describes the error of a parser of TOML at the byte `offset` of `text`. It names the place, and quotes no value.
pub fn toml_error(text: &str, offset: Option<usize>, message: &str) -> String {
    let message = serde_error(message);
    let Some((before, after)) = offset.and_then(|offset| text.split_at_checked(offset)) else {
        return message;
    };
    let start = before.rsplit('\n').next().unwrap_or_default();
    let (line, column) = (before.split('\n').count(), start.chars().count() + 1);
    let is_name = |name: &&str| {
        let mut bytes = name.bytes();
        !name.is_empty() && bytes.all(|it| it.is_ascii_lowercase() || it == b'-' || it == b'_')
    };
    // A secret in base64 may end with `=`, but has no value after it.
    let has_value = !after.starts_with(['=', '\r', '\n']) && !after.is_empty();
    let name = start.split_once('=').map(|(name, _)| name.trim());
    match name.filter(is_name).filter(|_| has_value) {
        Some(name) => format!("line {line}, column {column}, the value of {name}: {message}"),
        None => format!("line {line}, column {column}: {message}"),
    }
}

/// Removes the value from an error such as `invalid type: string "…", expected a list`.
pub fn serde_error(message: &str) -> String {
    let is_quoting = message.starts_with("invalid type") || message.starts_with("invalid value");
    match message.rsplit_once(", expected ").filter(|_| is_quoting) {
        Some((found, expected)) => {
            let kind = found.split(['`', '"']).next().unwrap_or_default();
            format!("{}, expected {expected}", kind.trim_end())
        }
        None => message.to_owned(),
    }
}

/// Replaces the private keys in a text, and the passwords and secret parameters of its URLs, by [`HIDDEN`].
pub fn secrets(text: &str) -> String {
    parameters(&logins(&private_keys(text)))
}

fn private_keys(text: &str) -> String {
    let is_body = |it: char| it.is_ascii_alphanumeric() || "+/=\\ \t\r\n".contains(it);
    rewrite_after("-----BEGIN ", text, |part| {
        let (label, body) = part.split_once("-----")?;
        let rest = body.trim_start_matches(is_body);
        let is_key = label.ends_with("PRIVATE KEY") && rest.len() < body.len();
        is_key.then(|| format!("{label}-----{HIDDEN}{rest}"))
    })
}

fn logins(text: &str) -> String {
    rewrite_after("://", text, |part| {
        let url = part.split(ends_url).next()?;
        let authority = url.split(['/', '?']).next()?;
        // A password may have a slash, as the keys of AWS do. Then what follows the colon is no port.
        let is_password = |(_, it): (&str, &str)| !it.ends_with(']') && it.parse::<u16>().is_err();
        let has_login =
            authority.contains('@') || authority.rsplit_once(':').is_some_and(is_password);
        let host = url.rfind('@').filter(|_| has_login)?;
        Some(format!("{HIDDEN}{}", &part[host..]))
    })
}

fn parameters(text: &str) -> String {
    // The client of an object store escapes these signs in the URLs that its errors name.
    let signs = ["?", "&", "%3F", "%26"].into_iter();
    signs.fold(text.to_owned(), |text, sign| {
        rewrite_after(sign, &text, |part| {
            let is_of_name = |it: char| it.is_ascii_alphanumeric() || it == '-' || it == '_';
            let (name, rest) = part.split_at(part.find(|it| !is_of_name(it))?);
            let value = rest.strip_prefix('=').or(rest.strip_prefix("%3D"))?;
            let end = value.find(|it| ends_url(it) || it == '&');
            let (lower, rest) = (name.to_lowercase(), &value[end.unwrap_or(value.len())..]);
            let is_secret = SECRET_NAMES.iter().any(|it| lower.contains(it));
            is_secret.then(|| format!("{name}={HIDDEN}{rest}"))
        })
    })
}

/// Splits a text at `mark`, and replaces each later part for which `rewrite` returns another.
fn rewrite_after(mark: &str, text: &str, rewrite: impl Fn(&str) -> Option<String>) -> String {
    let mut parts = text.split(mark);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        result.extend([mark, rewrite(part).as_deref().unwrap_or(part)]);
    }
    result
}

/// Whether a character ends a URL within a message. A backslash does, so that a line of JSON stays valid.
fn ends_url(character: char) -> bool {
    character.is_whitespace() || character.is_control() || "'\"`\\".contains(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_and_the_rest_stays() {
        for (text, shown) in [
            ("get 'https://me:pw@a/b' now", "get 'https://***@a/b' now"),
            ("s3://ID:a/b+c@bucket/x", "s3://***@bucket/x"),
            ("https://token@a, http://b", "https://***@a, http://b"),
            (
                "x?region=a&secretKey=b/c&d=e",
                "x?region=a&secretKey=***&d=e",
            ),
            ("x%3Fa%3Db%26Token%3Dc d", "x%3Fa%3Db%26Token=*** d"),
            (
                "'-----BEGIN EC PRIVATE KEY-----\\nAb+/\n=-----END' is",
                "'-----BEGIN EC PRIVATE KEY-----***-----END' is",
            ),
        ] {
            assert_eq!(secrets(text), shown);
            assert_eq!(secrets(shown), shown);
        }
        for text in [
            "http://a:80/b@c and me@a",
            "http://[::1]/b@c",
            "file:///a@b?c=d",
            "no key in PEM (-----BEGIN …-----)? a & key",
        ] {
            assert_eq!(secrets(text), text);
        }
    }

    #[test]
    fn missing_file_is_named_unless_its_name_may_be_a_secret() {
        for name in [
            "/no/such/tokens",
            "Backup.key",
            "./Tokens",
            "/tmp/No/Such",
            "src",
        ] {
            assert_eq!(path(name.as_ref()), format!("'{name}'"));
        }
        for name in [
            "correct-horse",
            "/Ab+c/dE=",
            "eyJ.eyJ.c2ln",
            "-----BEGIN a/b",
        ] {
            assert!(path(name.as_ref()).contains("not shown"), "{name}");
        }
    }

    #[test]
    fn error_in_toml_has_the_place_and_no_value() {
        let message = "invalid type: integer `12345678`, expected a string";
        assert_eq!(
            toml_error("a = 1\ntoken = 12345678", Some(14), message),
            "line 2, column 9, the value of token: invalid type: integer, expected a string"
        );
        assert_eq!(toml_error("abc=\n", Some(4), "no"), "line 1, column 5: no");
    }
}
