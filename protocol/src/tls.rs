//! The rule that nodes, clients and commands never step down from TLS.

/// Whether `url` lacks TLS although one of the `given` URLs has it, and is not itself given. Such a URL was learned from a node, and
/// must get no token or secret.
pub fn steps_down_from_tls(given: &[impl AsRef<str>], url: &str) -> bool {
    let has_tls = |url: &str| {
        url.get(..6)
            .is_some_and(|it| it.eq_ignore_ascii_case("https:"))
    };
    let mut given = given.iter().map(|it| it.as_ref().trim_end_matches('/'));
    !has_tls(url) && given.clone().any(has_tls) && !given.any(|it| it == url.trim_end_matches('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_learned_url_without_tls_steps_down() {
        assert!(steps_down_from_tls(&["https://a"], "http://a"));
        assert!(steps_down_from_tls(&["HTTPS://a", "http://b"], "http://c"));
        assert!(!steps_down_from_tls(
            &["https://a", "http://b/"],
            "http://b"
        ));
        assert!(!steps_down_from_tls(&["https://a"], "https://b"));
        assert!(!steps_down_from_tls(&["http://a"], "http://b"));
    }
}
