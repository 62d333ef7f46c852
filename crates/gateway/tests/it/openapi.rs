//! Checks the OpenAPI description against the gateway's routes.

use std::collections::BTreeSet;

use serde_json::Value;
use tidemark_gateway::routing::Listed;
use tidemark_gateway::{DESCRIPTION, routes};
use tidemark_protocol::cell::{CELL_PATH, JOIN_PATH, REMOVE_PATH, TRANSFER_PATH};

use crate::Server;

fn description() -> Value {
    serde_json::from_str(DESCRIPTION).unwrap()
}

/// Method and path of everything that `description` has.
fn described(description: &Value) -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    for (path, item) in description["paths"].as_object().unwrap() {
        for key in item.as_object().unwrap().keys() {
            if key != "parameters" {
                found.insert((key.to_uppercase(), path.clone()));
            }
        }
    }
    found
}

fn all_routes() -> impl Iterator<Item = Listed> {
    let apis = [
        tidemark_d1::routes(),
        tidemark_hrana::routes(),
        tidemark_live::routes(),
    ];
    routes().into_iter().chain(apis.concat())
}

#[test]
fn every_route_has_its_column_in_the_table_of_rules() {
    let table = include_str!("../../../../tests/tests/cells/rules/routes.txt");
    let columns = table.lines().filter(|it| !it.starts_with('#'));
    let columns = columns.filter_map(|line| Some(line.split_once(" |")?.0));
    let columns = columns.map(|it| it.replace('~', "/client/v4/accounts/{account}/d1/database"));
    let routed = all_routes().map(|(method, path, _)| format!("{method} {path}"));
    let (columns, routed) = (BTreeSet::from_iter(columns), BTreeSet::from_iter(routed));
    let differing = Vec::from_iter(columns.symmetric_difference(&routed));
    assert!(
        differing.is_empty(),
        "the router and tests/tests/cells/rules/routes.txt differ in {differing:?}"
    );
}

#[test]
fn every_route_is_described_and_nothing_else() {
    let mut routed: BTreeSet<_> = all_routes()
        .filter(|(.., is_described)| *is_described)
        .map(|(method, path, _)| (method.to_string(), path.to_owned()))
        .collect();
    // Only voters have these routes. The cluster tests cover them.
    let voters = [
        ("GET", CELL_PATH),
        ("POST", JOIN_PATH),
        ("POST", REMOVE_PATH),
        ("POST", TRANSFER_PATH),
    ];
    routed.extend(voters.map(|(method, path)| (method.to_owned(), path.to_owned())));
    assert_eq!(described(&description()), routed);
}

#[test]
fn description_is_of_this_version() {
    let version = &description()["info"]["version"];
    assert_eq!(version, env!("CARGO_PKG_VERSION"));
}

#[tokio::test]
async fn description_is_open_to_everybody() {
    let with_tokens = |config: &mut tidemark_gateway::GatewayConfig| {
        config.keyring.set_tokens(vec!["secret".to_owned()]);
    };
    let server = Server::leading_with(with_tokens).await;
    let got = server.get("/tidemark/v1/openapi.json").await;
    assert_eq!(got.status, 200);
    assert_eq!(got.header("content-type"), Some("application/json"));
    assert_eq!(got.json(), description());
}
