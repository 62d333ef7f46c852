//! End users call named statements, and reach nothing else. `client/js/test/providers.mjs` has the tokens of real providers.

#![allow(clippy::unwrap_used)]

mod calls;
mod language;
mod slow_queries;
mod sockets;
mod twins;
mod visitors;

use reqwest::{Method, Url};
use serde_json::{Value, json};
use tidemark_tests::{Api, Cells, Issuer, Node, Reply, wait};

use crate::node_program;

/// In the place of a token, this makes a call without one.
const VISITOR: &str = "visitor";
const SCHEMA: &str = "\
    CREATE TABLE members (user TEXT, list TEXT, PRIMARY KEY (user, list));
    CREATE TABLE notes (list TEXT, id INTEGER, body TEXT CHECK (body <> 'bad'), author TEXT, UNIQUE (list, id));
    INSERT INTO members VALUES ('ada', 'ours'), ('bob', 'ours'), ('eve', 'hers');";
const STATEMENTS: &str = "
    -- name: notes(list text)
    SELECT n.id, n.body FROM notes n JOIN members m USING (list) WHERE n.list = :list AND m.user = $sub ORDER BY n.id;
    -- name: add(list text, id integer?, body text)
    -- require: not_a_member
    SELECT 1 FROM members WHERE list = :list AND user = $sub;
    INSERT INTO notes VALUES (:list, :id, :body, $sub) RETURNING body;
    -- name: edit(id integer, body text)
    -- require: not_yours
    UPDATE notes SET body = :body WHERE id = :id AND author = $sub RETURNING list;
    -- name: remove(user text)
    DELETE FROM members WHERE user = :user AND $sub = 'ada';
    INSERT INTO notes (body) VALUES ('removed');
    -- name: quotesOthers
    SELECT json_extract('{}', body) FROM notes WHERE author = 'eve' AND author <> $sub;
    -- name: needsTwoLists
    -- require: only_one
    SELECT DISTINCT list FROM members WHERE list = 'ours' AND $sub <> '' LIMIT 1 OFFSET 1;
    -- name: needsSmall(n integer)
    -- require: too_large
    SELECT 1 WHERE abs(:n) < 10 AND $sub <> '';
    -- name: endless
    -- every: 1s
    WITH RECURSIVE n(i) AS (SELECT $sub UNION ALL SELECT i FROM n) SELECT count(*) FROM n;
    -- name: countsToLastId
    WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < (SELECT max(id) FROM notes)) SELECT max(i), $sub FROM n;
    -- name: large(size integer)
    SELECT hex(zeroblob(:size)), $sub;
    -- name: org
    SELECT $org AS org;";

/// A cluster with apps, and their issuer.
struct Site {
    cells: Cells,
    issuer: Issuer,
}

impl Site {
    /// Starts these cells and a replica. The app `notes` has the database of that name, and `more` are further apps.
    async fn start(cells: &[(&str, usize)], more: &[(&str, &str)]) -> Self {
        let notes = format!("database = 'notes'\n{}", Issuer::NO_LIMITS);
        let issuer = Issuer::new(&[&[("notes", &*notes)], more].concat());
        let [apps, token] = issuer.flags();
        let mut cells = Cells::with_flags(node_program(), cells, &[&apps, &token]).await;
        cells.add_replica("APAC", 0, &[]).await;
        let site = Self { cells, issuer };
        site.create("notes").await;
        site
    }

    async fn create(&self, name: &str) {
        self.as_owner(Method::POST, "", json!({ "name": name }))
            .await;
        self.write(name, &format!("{SCHEMA}{}", Issuer::view_of(STATEMENTS)))
            .await;
    }

    async fn as_owner(&self, method: Method, rest: &str, body: Value) -> Reply {
        let reply = self
            .replica()
            .api()
            .send(method, &Api::path(rest), &[Issuer::OWNER], body.to_string())
            .await
            .unwrap();
        assert_eq!(reply.status, 200, "{}", reply.text);
        reply
    }

    async fn write(&self, database: &str, sql: &str) -> Reply {
        self.as_owner(
            Method::POST,
            &format!("{database}/query"),
            json!({ "sql": sql }),
        )
        .await
    }

    /// Waits until a voter of the first cell leads, and returns its index.
    async fn leader(&self) -> usize {
        wait::soon("a voter leads", async || {
            for (at, voter) in self.cells.voters[0].iter().enumerate() {
                let api = voter.api();
                let status = api.send(Method::GET, "/tidemark/v1/status", &[Issuer::OWNER], "");
                if status
                    .await
                    .is_ok_and(|it| it.json["result"]["leading"] == true)
                {
                    return Some(at);
                }
            }
            None
        })
        .await
    }

    fn replica(&self) -> &Node {
        &self.cells.replicas[0]
    }

    fn token(&self, user: &str) -> String {
        self.issuer.sign(&json!({ "sub": user }))
    }
}

/// Sends a call such as `GET notes/notes`, which names the app and the statement.
async fn try_call(
    api: &Api,
    token: &str,
    line: &str,
    args: &Value,
    headers: &[(&str, &str)],
) -> reqwest::Result<Reply> {
    let (method, names) = line.split_once(' ').unwrap();
    let (mut path, mut body) = (
        format!("/tidemark/v1/apps/{}", names.replace('/', "/call/")),
        args.to_string(),
    );
    if method == "GET" {
        let url = Url::parse_with_params("http://localhost", [("args", std::mem::take(&mut body))])
            .unwrap();
        let separator = if path.contains('?') { '&' } else { '?' };
        path = format!("{path}{separator}{}", url.query().unwrap());
    }
    let bearer = format!("Bearer {token}");
    let authorization = (token != VISITOR).then_some(("authorization", &*bearer));
    api.send(
        method.parse().unwrap(),
        &path,
        &[authorization.as_slice(), headers].concat(),
        body,
    )
    .await
}

async fn call(
    node: &Node,
    token: &str,
    line: &str,
    args: Value,
    headers: &[(&str, &str)],
) -> Reply {
    try_call(&node.api(), token, line, &args, headers)
        .await
        .unwrap()
}

/// Returns the rows on success, otherwise the error's `reason` or `kind`.
fn outcome(reply: &Reply) -> Value {
    let error = &reply.json["errors"][0];
    [&reply.json["rows"], &error["reason"], &error["kind"]]
        .into_iter()
        .find(|it| !it.is_null())
        .expect(&reply.text)
        .clone()
}
