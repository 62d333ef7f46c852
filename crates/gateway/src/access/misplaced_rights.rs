//! Refuses a token whose rights are null or in the wrong place. By sqld's rules, a token that names no rights has all of them.

use serde_json::{Map, Value};

/// The claims that a token for all databases may have: those of RFC 7519, and those that limit it.
const OF_ALL_DATABASES: [&str; 9] = ["iss", "sub", "aud", "exp", "nbf", "iat", "jti", "a", "perm"];
/// These have a meaning only inside of the claim `tidemark`, or in a request for a token.
const MEMBERS: [&str; 10] = [
    "read",
    "write",
    "schema",
    "administer",
    "tables",
    "query",
    "history",
    "since",
    "generation",
    "fine_grained_permissions",
];

pub(super) fn check_rights_are_in_place(claims: &Map<String, Value>) -> Result<(), String> {
    let has = |name: &str| claims.get(name).is_some_and(|it| !it.is_null());
    if let Some(name) = claims.keys().find(|it| MEMBERS.contains(&it.as_str())) {
        return Err(format!(
            "{name} has no effect outside of the claim tidemark"
        ));
    }
    if let Some(Value::Object(own)) = claims.get("tidemark") {
        return match own.iter().find(|(_, value)| value.is_null()) {
            Some((name, _)) => Err(format!("tidemark.{name} is null")),
            None if has("perm") => Err("perm has no effect beside tidemark".to_owned()),
            None => Ok(()),
        };
    }
    // With `p`, sqld ignores `id` and `a`.
    let deciding = ["tidemark", "perm", "p", "id", "a"];
    let deciding = &deciding[..if has("p") { 3 } else { 5 }];
    let mut others = claims
        .keys()
        .filter(|it| !OF_ALL_DATABASES.contains(&it.as_str()));
    if let Some(name) = deciding
        .iter()
        .find(|it| claims.contains_key(**it) && !has(it))
    {
        Err(format!("{name} is null"))
    } else if let Some(name) = others.next().filter(|_| !has("id") && !has("p")) {
        Err(format!(
            "{name} may be meant as a limit: name the token's databases in tidemark, id or p"
        ))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::access::PresentedClaims;

    #[test]
    fn only_a_token_that_says_nothing_else_opens_everything() {
        for (claims, reason) in [
            ("{}", None),
            (r#"{"sub":"a","iss":"b","exp":9,"a":"ro"}"#, None),
            (r#"{"id":"shop","a":"rw","rid":"x"}"#, None),
            (r#"{"id":null,"a":null,"p":{"ro":{"ns":["shop"]}}}"#, None),
            (r#"{"tidemark":{},"role":"x","id":null}"#, None),
            (r#"{"tidemark":null}"#, Some("tidemark is null")),
            (r#"{"tidemark":[]}"#, Some("tidemark")),
            (
                r#"{"tidemark":{"read":["*"],"history":null}}"#,
                Some("tidemark.history is null"),
            ),
            (
                r#"{"tidemark":{"read":["*"]},"perm":[]}"#,
                Some("beside tidemark"),
            ),
            (
                r#"{"tidemark":{"read":["*"]},"since":1}"#,
                Some("since has no effect"),
            ),
            (r#"{"id":null}"#, Some("id is null")),
            (r#"{"id":"shop","a":null}"#, Some("a is null")),
            (r#"{"id":"shop","p":null}"#, Some("p is null")),
            (r#"{"id":"shop","perm":null}"#, Some("perm is null")),
            (r#"{"read":["shop"]}"#, Some("read has no effect")),
            (
                r#"{"id":"shop","history":false}"#,
                Some("history has no effect"),
            ),
            (
                r#"{"Tidemark":{"read":["shop"]}}"#,
                Some("Tidemark may be meant"),
            ),
            (r#"{"a":"rw","gid":"group"}"#, Some("gid may be meant")),
        ] {
            let error = PresentedClaims::parse(claims.as_bytes()).err();
            assert_eq!(error.is_some(), reason.is_some(), "{claims}: {error:?}");
            assert!(
                error.zip(reason).is_none_or(|it| it.0.contains(it.1)),
                "{claims}"
            );
        }
    }
}
