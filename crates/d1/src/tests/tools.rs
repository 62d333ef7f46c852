//! The other endpoints that D1's tools use: account, database settings, the current bookmark and analytics.

use serde_json::{Value, json};
use tidemark_protocol::ReadContract;
use tidemark_protocol::node::{EditDatabase, Moment};
use tidemark_test_gateway::double::{Double, KNOWN, Reply, THEN_MS, bookmark};
use tidemark_test_gateway::server::DATABASES;

use crate::tests::Server;

#[tokio::test]
async fn replication_is_changed_by_put_and_patch() {
    let server = Server::leading().await;
    let path = format!("{DATABASES}/shop");
    let off = r#"{"read_replication":{"mode":"disabled"}}"#;
    for (method, body, mode) in [
        (reqwest::Method::PUT, off, "disabled"),
        (
            reqwest::Method::PATCH,
            r#"{"read_replication":{"mode":"auto"}}"#,
            "auto",
        ),
        (reqwest::Method::PATCH, r#"{"other":1}"#, "auto"),
    ] {
        let got = server
            .ask_with(method, &path, body)
            .header("tidemark-request-id", KNOWN)
            .await;
        let database = got.result();
        assert_eq!(database["read_replication"]["mode"], json!(mode), "{body}");
        assert_eq!(database["uuid"], json!(KNOWN));
    }
    let edit = |replicated| {
        (
            EditDatabase {
                replicated,
                size_limit: None,
                access: None,
                unless_access: None,
                rotates_tokens: false,
                delete_protection: None,
                drop_protection: None,
                reads: None,
            },
            Some(KNOWN.parse().unwrap()),
        )
    };
    let wanted = [edit(Some(false)), edit(Some(true)), edit(None)];
    assert_eq!(server.node.edited(), wanted);

    for (method, body, says) in [
        (reqwest::Method::PUT, "{}", "read_replication => Required"),
        (
            reqwest::Method::PATCH,
            r#"{"read_replication":{"mode":"some"}}"#,
            "some",
        ),
        (reqwest::Method::PATCH, "[", "malformed"),
    ] {
        let got = server.ask_with(method, &path, body).await;
        let message = got.failure(400, 7400, "bad_request");
        assert!(message.contains(says), "{message}");
    }
    let unknown = format!("{DATABASES}/nope");
    let got = server.ask_with(reqwest::Method::PUT, &unknown, off);
    got.await.failure(404, 7404, "no_database");
    assert_eq!(server.node.edited().len(), 3);
}

#[tokio::test]
async fn change_is_passed_on_to_the_primary() {
    let primary = Server::leading().await;
    let replica = Server::start(Double::following(&primary.base)).await;
    let off = r#"{"read_replication":{"mode":"disabled"}}"#;
    let path = format!("{DATABASES}/shop");
    let got = replica.ask_with(reqwest::Method::PUT, &path, off);
    let database = got.await.result();
    assert_eq!(database["read_replication"]["mode"], json!("disabled"));
    assert_eq!(primary.node.edited().len(), 1);
    assert!(replica.node.edited().is_empty());
}

#[tokio::test]
async fn fields_are_named_in_one_list_or_one_by_one() {
    let server = Server::leading().await;
    let some = json!({ "uuid": KNOWN, "name": "shop" });
    for query in [
        "?fields=uuid%2Cname",
        "?fields=uuid,name",
        "?fields=uuid&fields=name",
        "?fields=uuid&x=1&fields=name,nonsense",
    ] {
        let got = server.get(&format!("{DATABASES}/shop{query}")).await;
        assert_eq!(got.result(), some, "{query}");
    }
    let whole = server.get(&format!("{DATABASES}/shop?x=uuid")).await;
    assert_eq!(whole.result()["version"], json!("production"));
}

#[tokio::test]
async fn present_has_a_bookmark() {
    let server = Server::leading().await;
    let path = format!("{DATABASES}/{KNOWN}/time_travel");
    for query in ["", "?"] {
        let got = server.get(&format!("{path}/bookmark{query}")).await;
        let present = json!({ "bookmark": bookmark().to_string() });
        assert_eq!(got.result(), present, "{query}");
        let executed = server.node.executed().pop().expect("a read");
        assert_eq!(executed.read, ReadContract::FirstPrimary);
    }
    let replica = Server::start(Double::following(&server.base)).await;
    replica.node.script([Reply::Forward]);
    let got = replica.get(&format!("{path}/bookmark?")).await;
    assert_eq!(got.result()["bookmark"], json!(bookmark().to_string()));
}

/// Sends the requests of wrangler and the SDKs, to the leader and through a forwarding node.
#[tokio::test]
async fn past_has_a_bookmark_and_can_be_restored() {
    let server = Server::leading().await;
    let replica = Server::start(Double::following(&server.base)).await;
    let path = format!("{DATABASES}/{KNOWN}/time_travel");
    let mark = bookmark().to_string();
    for asked in [&server, &replica] {
        for time in [
            "2026-11-01T00%3A00%3A00.000Z",
            "1793491200",
            "1793491200000",
        ] {
            let past = format!("{path}/bookmark?timestamp={time}");
            let got = asked.get(&past).await;
            assert_eq!(got.result(), json!({ "bookmark": mark }), "{time}");
        }
        let to = format!("{path}/restore?bookmark={mark}");
        let got = asked.post(&to, "").await.result();
        assert_eq!(got["bookmark"], json!(mark));
        assert_eq!(got["previous_bookmark"], json!(mark));
        assert!(got["message"].is_string(), "{got}");
        let (to, _) = server.node.restored().pop().expect("a restore");
        assert_eq!(to, Moment::Bookmark(bookmark()));
    }
    assert_eq!(server.node.restored().len(), 2);
    for wrong in ["", "?bookmark=x&timestamp=1", "?timestamp=yesterday"] {
        let got = server.post(&format!("{path}/restore{wrong}"), "").await;
        got.failure(400, 7400, "bad_request");
    }
    let got = server.post(&format!("{path}/restore?bookmark=x"), "").await;
    got.failure(400, 7900, "bad_bookmark");
}

/// Branches from the current state, a bookmark and a time, at the leader and through a forwarding node.
#[tokio::test]
async fn branch_begins_with_the_state_that_is_named() {
    let server = Server::leading().await;
    let replica = Server::start(Double::following(&server.base)).await;
    let path = format!("{DATABASES}/shop/branch");
    let mark = bookmark().to_string();
    let named = [
        (json!({ "name": "copy" }), None),
        (
            json!({ "name": "copy", "bookmark": mark, "timestamp": null }),
            Some(Moment::Bookmark(bookmark())),
        ),
        (
            json!({ "name": "copy", "timestamp": "2026-11-01T00:00:00Z" }),
            Some(Moment::Time(THEN_MS)),
        ),
    ];
    for asked in [&server, &replica] {
        for (body, at) in &named {
            let got = asked.post(&path, body.to_string()).await.result();
            assert_eq!(got["name"], "copy");
            let (source, state) = server.node.branched().pop().expect("a branch");
            assert_eq!((source.to_string(), &state), (KNOWN.to_owned(), at));
        }
    }
    for (wrong, says) in [
        (json!({}), "name => Required"),
        (json!({ "name": "a b" }), "'a b'"),
        (
            json!({ "name": "a", "bookmark": mark, "timestamp": "1" }),
            "both given",
        ),
        (
            json!({ "name": "a", "timestamp": "yesterday" }),
            "'yesterday'",
        ),
    ] {
        let got = server.post(&path, wrong.to_string()).await;
        let said = got.failure(400, 7400, "bad_request");
        assert!(said.contains(says), "{said}");
    }
    assert_eq!(server.node.branched().len(), 6);
}

#[tokio::test]
async fn account_user_and_token_are_served_to_every_admitted_client() {
    let server = Server::locked().await;
    let ask = |path: &str| {
        let path = format!("/client/v4{path}");
        server.get(&path).header("authorization", "Bearer secret")
    };
    let account = json!({ "id": "tidemark", "name": "Tidemark" });
    assert_eq!(ask("/accounts?page=1").await.result(), json!([account]));
    assert_eq!(ask("/accounts?page=2").await.result(), json!([]));
    assert_eq!(ask("/accounts/tidemark").await.result(), account);
    let memberships = ask("/memberships?page=1").await.result();
    assert_eq!(memberships[0]["account"], account);
    assert_eq!(memberships[0]["status"], json!("accepted"));
    assert_eq!(ask("/memberships?page=2").await.result(), json!([]));
    let token = ask("/user/tokens/verify").await.result();
    assert_eq!(token["status"], json!("active"));
    assert!(ask("/user").await.result()["email"].is_string());
    for path in ["/accounts", "/memberships", "/user", "/user/tokens/verify"] {
        let got = server.get(&format!("/client/v4{path}")).await;
        got.failure(401, 10000, "unauthenticated");
    }
}

/// Queries one GraphQL analytics field of the account.
async fn figures(server: &Server, field: &str, filter: Value) -> Value {
    let query = format!(
        "query q($filter: F) {{ viewer {{ accounts(filter: {{accountTag: \"a\"}}) {{ {field} {{ count }} }} }} }}"
    );
    let body = json!({ "query": query, "variables": { "filter": filter } }).to_string();
    let got = server.post("/client/v4/graphql", body).await;
    assert_eq!(got.status.as_u16(), 200, "{}", got.text());
    let json = got.json();
    assert_eq!(json["errors"], json!(null));
    let groups = &json["data"]["viewer"]["accounts"][0];
    groups.as_object().unwrap().values().next().unwrap().clone()
}

#[tokio::test]
async fn graphql_has_figures_of_what_ran() {
    let server = Server::leading().await;
    for sql in [
        "SELECT a FROM t WHERE b = 1",
        "SELECT a FROM t WHERE b = 2",
        "SELECT 'x'",
    ] {
        let body = json!({ "sql": sql }).to_string();
        let path = format!("{DATABASES}/{KNOWN}/query");
        assert_eq!(server.post(&path, body).await.status.as_u16(), 200);
    }
    let day = |from: &str, to: &str| json!({ "AND": [{ "datetimeHour_geq": from, "datetimeHour_leq": to, "databaseId": KNOWN }] });
    let now = day("2025-12-31T00:00:00Z", "2026-01-01T00:40:00.000Z");
    let hours = figures(
        &server,
        "d1AnalyticsAdaptiveGroups(limit: 10, filter: $filter)",
        now.clone(),
    );
    let hours = hours.await;
    assert_eq!(hours[0]["sum"]["readQueries"], json!(3));
    assert_eq!(
        hours[0]["dimensions"]["datetimeHour"],
        json!("2026-01-01T00:00:00Z")
    );
    assert_eq!(hours.as_array().unwrap().len(), 1);

    let field = "groups: d1QueriesAdaptiveGroups(limit: 1, filter: $filter, orderBy: [count_DESC])";
    let queries = figures(&server, field, now).await;
    assert_eq!(queries.as_array().unwrap().len(), 1);
    assert_eq!(queries[0]["count"], json!(2));
    assert_eq!(
        queries[0]["dimensions"]["query"],
        json!("SELECT a FROM t WHERE b = ?")
    );

    let a_day = json!({ "date_geq": "2026-01-01", "date_leq": "2026-01-01" });
    let found = figures(&server, "d1QueriesAdaptiveGroups(filter: $filter)", a_day).await;
    assert_eq!(found.as_array().unwrap().len(), 2);
    for none in [
        json!({ "datetimeHour_lt": "2026-01-01T00:00:00Z" }),
        json!({ "date_gt": "2026-01-01" }),
        json!({ "date": "2026-01-02" }),
        json!({ "datetimeHour_geq": "2026-01-01T01:00:00Z" }),
    ] {
        let found = figures(&server, "d1QueriesAdaptiveGroups(filter: $filter)", none).await;
        assert_eq!(found, json!([]));
    }
    let before = day("2025-12-30T00:00:00Z", "2025-12-31T00:00:00Z");
    let none = figures(&server, "d1QueriesAdaptiveGroups(filter: $filter)", before).await;
    assert_eq!(none, json!([]));
    let size = json!({ "databaseId": KNOWN });
    let sizes = figures(&server, "d1StorageAdaptiveGroups(filter: $filter)", size).await;
    assert_eq!(sizes[0]["max"]["databaseSizeBytes"], json!(8192));
}

#[tokio::test]
async fn graphql_that_is_none_is_refused_in_its_own_form() {
    let server = Server::leading().await;
    let deep = format!("{{ a {} }}", "{ a ".repeat(3_000));
    let many = "d1StorageAdaptiveGroups ".repeat(20);
    let many = format!("{{ viewer {{ accounts {{ {many} }} }} }}");
    let unknown = r#"{ viewer { accounts { d1QueriesAdaptiveGroups(filter: {colour: "red"}) } } }"#;
    for query in ["query {", "mutation { a }", &deep, &many, unknown] {
        let body = json!({ "query": query }).to_string();
        let got = server.post("/client/v4/graphql", body).await;
        assert_eq!(got.status.as_u16(), 200);
        assert!(
            got.json()["errors"][0]["message"].is_string(),
            "{}",
            got.text()
        );
    }
    let got = server.post("/client/v4/graphql", "{").await;
    got.failure(400, 7400, "bad_request");
}

#[tokio::test]
async fn restore_has_a_deadline_only_if_it_names_one() {
    let server = Server::leading().await;
    let replica = Server::start(Double::following(&server.base)).await;
    let path = format!("{DATABASES}/{KNOWN}/time_travel/restore?timestamp=1793491200");
    let time = || server.node.restored().pop().expect("a restore").1.limit;
    for asked in [&server, &replica] {
        asked.post(&path, "").await.result();
        assert_eq!(time(), tidemark_protocol::contract::LONG_WORK_MAX);
        let limited = asked.post(&path, "").header("tidemark-deadline", "50s");
        limited.await.result();
        assert!(time().as_secs() <= 50);
    }
}

#[tokio::test]
async fn graphql_honours_each_argument_or_refuses_it() {
    let server = Server::leading().await;
    for sql in ["SELECT a FROM t", "SELECT b FROM t"] {
        let path = format!("{DATABASES}/{KNOWN}/query");
        server.post(&path, json!({ "sql": sql }).to_string()).await;
    }
    let ask = async |head: &str, field: &str| {
        let query = format!("{head} {{ viewer {{ accounts {{ {field} {{ count }} }} }} }}");
        let body = json!({ "query": query }).to_string();
        server.post("/client/v4/graphql", body).await.json()
    };
    let field = "list: d1QueriesAdaptiveGroups(limit: $n, orderBy: [query_DESC])";
    let got = ask("query ($n: Int = 1)", field).await;
    let list = got["data"]["viewer"]["accounts"][0]["list"].as_array();
    let texts = list.unwrap().iter().map(|it| &it["dimensions"]["query"]);
    assert_eq!(texts.collect::<Vec<_>>(), ["SELECT b FROM t"]);
    let long_ago = json!({ "databaseId": KNOWN, "date_leq": "2020-01-01" });
    let sizes = figures(
        &server,
        "d1StorageAdaptiveGroups(filter: $filter)",
        long_ago,
    )
    .await;
    assert_eq!(sizes, json!([]));

    for (rest, cause) in [
        ("(orderBy: [colour_ASC])", "colour_ASC"),
        ("(limit: -1)", "limit"),
        ("(offset: 5)", "offset"),
        ("(filter: 5)", "filter"),
        (
            r#"(filter: {AND: [{databaseId: "a"}, {databaseId: "b"}]})"#,
            "one databaseId",
        ),
        (" @skip(if: true)", "directives"),
        (" ... on Account", "fragments"),
    ] {
        let got = ask("", &format!("d1AnalyticsAdaptiveGroups{rest}")).await;
        let error = got["errors"][0]["message"].as_str().unwrap_or_default();
        assert!(error.contains(cause), "{rest}: {got}");
    }
}
