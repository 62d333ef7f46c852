//! Authorization: every route is tested with every kind of token.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::Method;
use serde_json::Value;
use tidemark_gateway::{Claims, DESCRIPTION, GatewayConfig, QueryClaim, SigningKey, TokenKeys};
use tidemark_protocol::{Right, Rights};
use tidemark_test_gateway::double::{KNOWN, bookmark};
use tidemark_test_gateway::server::TestRequest;

use crate::Server;

/// The credentials that a route requires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Needs {
    /// Needs no right: the node answers every client.
    Nothing,
    /// Any valid token.
    Token,
    /// This right on the request's database.
    Right(Right),
    /// The rights to read the source database and to administer the new one.
    Copy,
    /// The right to administer all databases.
    Everywhere,
    /// None of these tests' tokens is sufficient.
    Never,
    /// The cluster's secret instead of a token. Only nodes of one role have the route.
    Secret,
    /// The token of an app's user. This node has no apps, so the cluster tests cover these routes.
    User,
}

use Needs::{Everywhere, Never, Nothing, Secret, Token, User};
const READ: Needs = Needs::Right(Right::Read);
const WRITE: Needs = Needs::Right(Right::Write);
const SCHEMA: Needs = Needs::Right(Right::Schema);
const ADMINISTER: Needs = Needs::Right(Right::Administer);

const SQL: &str = r#"{"sql":"select 1","params":[]}"#;
const PIPELINE: &str = r#"{"requests":[]}"#;
const EXECUTE: &str = r#"{"stmt":{"sql":""}}"#;
const CURSOR: &str = r#"{"batch":{"steps":[]}}"#;
const REPLICATION: &str = r#"{"read_replication":{"mode":"auto"}}"#;
const FILE: &str = r#"{"action":"init","etag":"0123456789abcdef0123456789abcdef"}"#;
const RESTORE_IF: &str =
    "./{database}/time_travel/restore_if?timestamp=1793491200&if_bookmark={bookmark}";
const REVERT: &str = r#"{"transaction":"1.1"}"#;
const FROM_TEMPLATE: &str = r#"{"name":"shop-2","template":"shop"}"#;
const DATABASES: &str = "/client/v4/accounts/{account}/d1/database";

/// Every operation of the OpenAPI description, with a valid body. A path that begins with a dot is relative to [`DATABASES`].
const TABLE: [(&str, &str, &str, Needs); 95] = [
    ("GET", ".", "", Token),
    ("POST", ".", r#"{"name":"shop-2"}"#, ADMINISTER),
    ("GET", "./{database}", "", READ),
    ("PUT", "./{database}", REPLICATION, ADMINISTER),
    ("PATCH", "./{database}", REPLICATION, ADMINISTER),
    ("DELETE", "./{database}", "", ADMINISTER),
    ("POST", "./{database}/query", SQL, READ),
    ("POST", "./{database}/raw", SQL, READ),
    ("POST", "./{database}/script", SQL, WRITE),
    ("POST", "./{database}/import", FILE, WRITE),
    (
        "POST",
        "./{database}/export",
        r#"{"output_format":"polling"}"#,
        READ,
    ),
    ("GET", "./{database}/time_travel/bookmark", "", READ),
    (
        "POST",
        "./{database}/time_travel/restore?timestamp=1793491200",
        "",
        SCHEMA,
    ),
    (
        "GET",
        "./{database}/time_travel/preview?timestamp=1793491200",
        "",
        READ,
    ),
    ("POST", RESTORE_IF, "", SCHEMA),
    ("POST", "./{database}/time_travel/revert", REVERT, SCHEMA),
    (
        "POST",
        "./{database}/time_travel/revert_preview",
        REVERT,
        SCHEMA,
    ),
    ("GET", "./{database}/time_travel/history", "", READ),
    ("GET", "./{database}/time_travel/search", "", READ),
    ("GET", "./{database}/time_travel/compare?from=1.1", "", READ),
    ("POST", "./{database}/undelete", "", ADMINISTER),
    ("POST", "./{database}/move", r#"{"cell":1}"#, ADMINISTER),
    ("GET", "./{database}/move", "", ADMINISTER),
    ("DELETE", "./{database}/move", "", ADMINISTER),
    (
        "POST",
        "./{database}/branch",
        r#"{"name":"shop-2"}"#,
        Needs::Copy,
    ),
    ("GET", "/client/v4/accounts", "", Token),
    ("GET", "/client/v4/accounts/{account}", "", Token),
    ("GET", "/client/v4/memberships", "", Token),
    ("GET", "/client/v4/user", "", Token),
    ("GET", "/client/v4/user/tokens/verify", "", Token),
    (
        "POST",
        "/client/v4/graphql",
        r#"{"query":"{viewer{accounts{d1AnalyticsAdaptiveGroups{count}}}}"}"#,
        Token,
    ),
    ("POST", "/query", SQL, READ),
    ("POST", "/execute", SQL, READ),
    ("POST", "/d1/{database}/query", SQL, READ),
    ("POST", "/d1/{database}/execute", SQL, READ),
    ("POST", "/v1/execute", EXECUTE, READ),
    ("POST", "/v1/batch", CURSOR, READ),
    ("POST", "/db/{database}/v1/execute", EXECUTE, READ),
    ("POST", "/db/{database}/v1/batch", CURSOR, READ),
    // Clients ask for the version before they show a token.
    ("GET", "/v2", "", Nothing),
    ("GET", "/v3", "", Nothing),
    ("POST", "/v2/pipeline", PIPELINE, READ),
    ("POST", "/v3/pipeline", PIPELINE, READ),
    ("POST", "/v3/cursor", CURSOR, READ),
    ("GET", "/db/{database}/v2", "", Nothing),
    ("GET", "/db/{database}/v3", "", Nothing),
    ("POST", "/db/{database}/v2/pipeline", PIPELINE, READ),
    ("POST", "/db/{database}/v3/pipeline", PIPELINE, READ),
    ("POST", "/db/{database}/v3/cursor", CURSOR, READ),
    ("GET", "/dump", "", READ),
    ("GET", "/db/{database}/dump", "", READ),
    ("GET", "/info", "", READ),
    ("GET", "/export/{generation}", "", READ),
    ("GET", "/sync/{generation}/{from}/{to}", "", READ),
    ("POST", "/sync/{generation}/{from}/{to}", "", Never),
    ("GET", "/db/{database}/info", "", READ),
    ("GET", "/db/{database}/export/{generation}", "", READ),
    (
        "GET",
        "/db/{database}/sync/{generation}/{from}/{to}",
        "",
        READ,
    ),
    (
        "POST",
        "/db/{database}/sync/{generation}/{from}/{to}",
        "",
        Never,
    ),
    ("GET", "/tidemark/v1/status", "", Token),
    ("GET", "/tidemark/v1/cluster", "", Token),
    (
        "POST",
        "/tidemark/v1/databases/{database}/verify",
        "",
        ADMINISTER,
    ),
    (
        "POST",
        "/tidemark/v1/databases/{database}/integrity_check",
        "",
        ADMINISTER,
    ),
    (
        "GET",
        "/tidemark/v1/databases/{database}/replicas",
        "",
        READ,
    ),
    (
        "GET",
        "/tidemark/v1/databases/{database}/slow-queries",
        "",
        READ,
    ),
    (
        "POST",
        "/tidemark/v1/databases/{database}/suggest-index",
        r#"{"sql":"SELECT 1"}"#,
        READ,
    ),
    (
        "GET",
        "/tidemark/v1/databases/{database}/query?sql=SELECT+1",
        "",
        READ,
    ),
    ("GET", "/tidemark/v1/databases/{database}/changes", "", READ),
    (
        "GET",
        "/tidemark/v1/databases/{database}/live?sql=SELECT+1",
        "",
        READ,
    ),
    ("GET", "/tidemark/v1/databases?pattern=shop-*", "", READ),
    ("POST", "/tidemark/v1/databases", FROM_TEMPLATE, Needs::Copy),
    // None of these tokens has a template.
    ("PUT", "/tidemark/v1/databases/{database}", "", Never),
    ("GET", "/tidemark/v1/apps/{app}/call/{name}", "", User),
    ("POST", "/tidemark/v1/apps/{app}/call/{name}", "", User),
    ("PUT", "/tidemark/v1/apps/{app}/database", "", User),
    ("GET", "/tidemark/v1/tokens/revoked", "", Everywhere),
    (
        "POST",
        "/tidemark/v1/tokens/revoked",
        r#"{"id":"0123"}"#,
        Everywhere,
    ),
    ("GET", "/tidemark/v1/audit", "", Everywhere),
    ("GET", "/tidemark/v1/usage", "", Everywhere),
    ("GET", "/tidemark/v1/erasures/{database}", "", Everywhere),
    ("POST", "/tidemark/v1/erasures/{database}", "", Everywhere),
    ("POST", "/tidemark/v1/remains", "", Everywhere),
    ("GET", "/tidemark/v1/replicas", "", Everywhere),
    ("DELETE", "/tidemark/v1/replicas/{node}", "", Everywhere),
    ("GET", "/tidemark/v1/load?seconds=1", "", Everywhere),
    // The secret in the link replaces the token.
    ("PUT", "/tidemark/v1/uploads/{secret}", "", Nothing),
    ("GET", "/tidemark/v1/downloads/{secret}", "", Nothing),
    ("GET", "/tidemark/v1/openapi.json", "", Nothing),
    ("GET", "/health", "", Nothing),
    ("GET", "/ready", "", Nothing),
    ("GET", "/metrics", "", Nothing),
    ("GET", "/tidemark/v1/cell", "", Secret),
    ("POST", "/tidemark/v1/cell/join", "", Secret),
    ("POST", "/tidemark/v1/cell/remove", "", Secret),
    ("POST", "/tidemark/v1/cell/transfer", "", Secret),
];

fn path(of: &str) -> String {
    of.strip_prefix('.')
        .map_or_else(|| of.to_owned(), |rest| format!("{DATABASES}{rest}"))
}

#[test]
fn every_operation_has_a_row() {
    let description: Value = serde_json::from_str(DESCRIPTION).unwrap();
    let described: BTreeSet<_> = description["paths"]
        .as_object()
        .unwrap()
        .iter()
        .flat_map(|(path, item)| {
            let methods = item.as_object().unwrap().keys();
            let methods = methods.filter(|key| *key != "parameters");
            methods.map(move |method| (method.to_uppercase(), path.clone()))
        })
        .collect();
    let rows = TABLE.map(|(method, of, _, _)| {
        let path = path(of);
        let (path, _) = path.split_once('?').unwrap_or((&path, ""));
        (method.to_owned(), path.to_owned())
    });
    assert_eq!(described, BTreeSet::from(rows));
}

/// A kind of caller: its token, and the rights that it should have.
struct Kind {
    name: &'static str,
    token: Option<String>,
    /// Rights on the requested database. `None` if the token is missing or invalid.
    rights: Option<Rights>,
}

fn kinds(key: &SigningKey) -> Vec<Kind> {
    let token = |rights: &[Right], databases: &str, exp| {
        let databases = vec![databases.to_owned()];
        let rights = rights.iter().map(|right| (*right, databases.clone()));
        Claims {
            exp,
            tidemark: Some(rights.collect::<BTreeMap<_, _>>()),
            ..Claims::default()
        }
    };
    let kind = |name, token: String, rights| Kind {
        name,
        token: Some(token),
        rights,
    };
    let all = token(&Right::ALL, "*", None);
    let mut kinds = vec![
        Kind {
            name: "nobody",
            token: None,
            rights: None,
        },
        kind("a stranger", SigningKey::generate().sign(&all), None),
        kind(
            "somebody late",
            key.sign(&token(&Right::ALL, "*", Some(1))),
            None,
        ),
        kind("the file", SECRET.to_owned(), Some(Rights::ALL)),
        kind(
            "somebody else",
            key.sign(&token(&Right::ALL, "blog", None)),
            Some(Rights::NONE),
        ),
    ];
    kinds.extend(Right::ALL.map(|right| {
        let token = key.sign(&token(&[right], "shop*", None));
        kind(right.name(), token, Some(right.into()))
    }));
    kinds
}

const SECRET: &str = "the secret of the file";

pub(crate) async fn server(key: &SigningKey) -> Server {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), key.public_pem()).unwrap();
    let keys = TokenKeys::read(file.path()).unwrap();
    let change = |config: &mut GatewayConfig| {
        config.keyring.set_tokens(vec![SECRET.to_owned()]);
        config.keyring.set_keys(keys);
    };
    Server::leading_with(change).await
}

fn ask(server: &Server, token: Option<&str>, row: usize, database: &str) -> TestRequest {
    let (method, of, body, _) = TABLE[row];
    let path = path(of)
        .replace("{account}", "me")
        .replace("{database}", database)
        .replace("{bookmark}", &bookmark().to_string())
        .replace("{generation}", "1")
        .replace("{from}", "1")
        .replace("{to}", "2")
        .replace("{node}", "00000000000000ff")
        .replace("{secret}", "0123456789abcdef0123456789abcdef");
    let method: Method = method.parse().unwrap();
    let ask = server.ask_with(method, &path, body);
    let ask = ask.header("x-d1-database-id", database);
    let ask = ask.header("x-namespace", database);
    match token {
        Some(token) => ask.header("authorization", &format!("Bearer {token}")),
        None => ask,
    }
}

#[tokio::test]
async fn each_token_opens_what_it_says_and_nothing_else() {
    let key = SigningKey::generate();
    let mut wrong = Vec::new();
    for (row, (method, of, _, needs)) in TABLE.iter().enumerate() {
        // Each route gets a new server, because some routes delete the database.
        let server = server(&key).await;
        for kind in kinds(&key) {
            let expected = match (needs, kind.rights) {
                (Nothing, _) => 0,
                (Secret | User, _) => 404,
                (_, None) => 401,
                (Never, Some(_)) => 403,
                (Needs::Right(right), Some(rights)) if !rights.has(*right) => 403,
                (Needs::Copy, Some(rights)) if rights != Rights::ALL => 403,
                (Everywhere, Some(_)) if kind.name != "the file" => 403,
                (Token | Everywhere | Needs::Right(_) | Needs::Copy, Some(_)) => 0,
            };
            let got = ask(&server, kind.token.as_deref(), row, "shop").await;
            let status = got.status.as_u16();
            // 0 means authorized: the handler may then return any other status.
            let is_so = match expected {
                0 => !matches!(status, 401 | 403 | 500),
                expected => status == expected,
            };
            if !is_so {
                wrong.push(format!(
                    "{method} {of} by {}: {status}, {}",
                    kind.name,
                    got.text()
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn token_for_one_query_opens_no_other_route() {
    let key = SigningKey::generate();
    let server = server(&key).await;
    // The bodies have this very text. The URLs have it in upper case, which is another query.
    let claim = QueryClaim::new(KNOWN.parse().unwrap(), "select 1");
    let token = key.sign_query(&Claims::default(), &claim);
    for (row, (method, of, _, needs)) in TABLE.iter().enumerate() {
        if !matches!(needs, Nothing | Secret | User) {
            let got = ask(&server, Some(&token), row, KNOWN).await;
            assert_eq!(got.status, 403, "{method} {of}: {}", got.text());
        }
    }
}

#[tokio::test]
async fn refusal_does_not_tell_whether_a_database_exists() {
    let key = SigningKey::generate();
    let server = server(&key).await;
    let kinds = kinds(&key);
    let token = kinds.iter().find(|kind| kind.name == "somebody else");
    let token = token.unwrap().token.as_deref();
    let nobody = KNOWN.replace('f', "e");
    for (row, (_, of, _, needs)) in TABLE.iter().enumerate() {
        if !matches!(needs, Needs::Right(_) | Needs::Copy) || !of.contains("{database}") {
            continue;
        }
        let there = ask(&server, token, row, "shop").await;
        assert_eq!(there.status, 403, "{of}");
        for other in ["nosuch", KNOWN, &nobody] {
            let got = ask(&server, token, row, other).await;
            let got = (got.status, got.text());
            assert_eq!(got, (there.status, there.text()), "{of} {other}");
        }
    }
}

#[tokio::test]
async fn lists_and_status_show_what_is_the_tokens_business() {
    let key = SigningKey::generate();
    let server = server(&key).await;
    server.node.add_databases(3);
    let token = |databases: &str| {
        let read = BTreeMap::from([(Right::Read, vec![databases.to_owned()])]);
        let claims = Claims {
            tidemark: Some(read),
            ..Claims::default()
        };
        format!("Bearer {}", key.sign(&claims))
    };
    for (databases, names) in [
        (
            "tenant-*",
            &["tenant-0000", "tenant-0001", "tenant-0002"][..],
        ),
        ("shop", &["shop"]),
        (KNOWN, &["shop"]),
        ("nosuch", &[]),
    ] {
        let list = DATABASES.replace("{account}", "me") + "?per_page=2";
        let got = server.get(&list).header("authorization", &token(databases));
        let got = got.await.json();
        let shown = got["result"].as_array().unwrap().iter();
        let shown: Vec<_> = shown.map(|database| &database["name"]).collect();
        assert_eq!(shown, &names[..names.len().min(2)], "{databases}");
        assert_eq!(got["result_info"]["total_count"], names.len());
        let status = server.get("/tidemark/v1/status");
        let status = status.header("authorization", &token(databases));
        let status = status.await.result();
        let shown = status["databases"].as_array().unwrap().len();
        assert_eq!(shown, names.len(), "{databases}");
    }
}

#[tokio::test]
async fn token_without_history_opens_the_present_and_no_past_state() {
    let key = SigningKey::generate();
    let rights = Right::ALL.map(|right| (right, vec!["*".to_owned()]));
    let claims = Claims {
        tidemark: Some(rights.into()),
        ..Claims::default()
    };
    let token = key.sign_with(&claims, &[("history", false.into())]);
    let is_refused = async |request: TestRequest| {
        let got = request.await;
        got.status == 403 && got.text().contains("only the present state")
    };
    let of_the_past = [
        "/restore",
        "/revert",
        "/preview",
        "/history",
        "/search",
        "/compare",
        "/undelete",
        "/branch",
        "/info",
        "/export/",
        "/sync/",
        "/changes",
    ];
    for (row, (method, of, body, needs)) in TABLE.iter().enumerate() {
        let server = server(&key).await;
        let ask = || ask(&server, Some(&token), row, KNOWN);
        let is_past = !matches!(needs, Never | User)
            && (*body == FROM_TEMPLATE || of_the_past.iter().any(|word| of.contains(word)));
        assert_eq!(is_refused(ask()).await, is_past, "{method} {of}");
        if of.contains("/query") || of.ends_with("/raw") || of.ends_with("/export") {
            let at = ask().header("tidemark-read", "at=2026-01-01T00:00:00Z");
            assert!(is_refused(at).await, "{method} {of}");
        }
    }
}
