//! A cluster with a database for each column, and the way to ask each route.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use futures_util::{SinkExt as _, StreamExt as _};
use md5::{Digest as _, Md5};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tidemark_protocol::{Right, TableAction};
use tidemark_tests::{Api, Cells, Claims, Issuer, Node, Reply, SigningKey, wait};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use super::column::{Column, Kind};
use crate::node_program;

const SCHEMA: &str = "CREATE TABLE t (v); CREATE TABLE parent (id INTEGER PRIMARY KEY);
    CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE); INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1);";
/// An answer with the status 200 has failed if it has one of these.
const FAILURES: [&str; 7] = [
    r#""success":false"#,
    r#""type":"error""#,
    r#""status":"error""#,
    r#""step_error""#,
    r#""step_errors":[{"#,
    r#""errors":[{"#,
    r#""error":{"#,
];

pub(super) type Headers<'h> = &'h [(&'h str, &'h str)];

/// The home is in the jurisdiction `eu` and has all databases. The second cell is outside it.
pub(super) struct Site {
    pub(super) cells: Cells,
    pub(super) key: SigningKey,
    issuer: Issuer,
    pub(super) root: String,
    /// The files of the public and the private key.
    pub(super) keys: [NamedTempFile; 2],
}

/// A column with its database.
pub(super) struct Subject<'s> {
    pub(super) site: &'s Site,
    pub(super) column: Column,
    pub(super) name: String,
    /// The text for each placeholder.
    pub(super) values: BTreeMap<&'static str, String>,
    /// The token that has what the route needs, and no more.
    pub(super) token: String,
}

/// What a route has answered.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) has_succeeded: bool,
    pub(super) text: String,
}

impl Site {
    pub(super) async fn start(voters: usize, more: &[&str]) -> Self {
        let key = SigningKey::generate();
        let keys = [key.public_pem(), key.private_pem()].map(|pem| {
            let file = NamedTempFile::new().unwrap();
            std::fs::write(&file, pem).unwrap();
            file
        });
        let of_users = Column::all()
            .into_iter()
            .enumerate()
            .filter(|it| it.1.needs == "user");
        let apps = Vec::from_iter(of_users.flat_map(|(index, _)| {
            let (name, limits) = (format!("d{index}"), Issuer::NO_LIMITS);
            let copy = format!("database = '{name}-new'\ntemplate = '{name}'\n{limits}");
            [
                (format!("{name}-new"), copy),
                (name.clone(), format!("database = '{name}'\n{limits}")),
            ]
        }));
        let issuer = Issuer::new(&Vec::from_iter(apps.iter().map(|it| (&*it.0, &*it.1))));
        let [public, private] = keys.each_ref().map(|it| it.path().to_str().unwrap());
        let [apps, _] = issuer.flags();
        let flags = [&["--token-key-file", public, &apps], more].concat();
        let mut cells = Cells::with_flags(node_program(), &[], &flags).await;
        cells
            .add_cell("WEUR", voters, &["--token-signing-key", private])
            .await;
        cells.add_cell("ENAM", 1, &[]).await;
        let root = sign(
            &key,
            "root",
            &Right::ALL.map(|it| (it, "*".to_owned())),
            None,
        );
        cells.nodes_mut().for_each(|node| node.require_token(&root));
        Self {
            cells,
            key,
            issuer,
            root,
            keys,
        }
    }

    pub(super) fn home(&self) -> &Node {
        &self.cells.voters[0][0]
    }

    /// Sends a request such as `GET ~/shop` with all rights.
    pub(super) async fn ask(&self, node: &Node, line: &str, body: Value) -> Reply {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        send(
            &node.url(),
            line,
            &[("authorization", &format!("Bearer {}", self.root))],
            body,
        )
        .await
    }

    /// Like [`Self::ask`] at the home. The request must succeed.
    pub(super) async fn ok(&self, line: &str, body: Value) -> Reply {
        let reply = self.ask(self.home(), line, body).await;
        assert!(Outcome::of(&reply).has_succeeded, "{line}: {}", reply.text);
        reply
    }

    /// Makes a column's database. `settings` are those of its creation, and `sql` is what the route will run, if it runs any.
    pub(super) async fn subject(
        &self,
        index: usize,
        column: Column,
        mut settings: Value,
        sql: &str,
    ) -> Subject<'_> {
        let name = format!("d{index}");
        let values = [
            ("account", "any"),
            ("database", &name),
            ("app", &name),
            ("name", "run"),
            ("new", &format!("{name}-new")),
            ("sql", sql),
            ("node", "00000000000000aa"),
            ("file", "console.js"),
            ("from", "1"),
            ("to", "2"),
        ];
        let values = BTreeMap::from(values.map(|(key, text)| (key, text.to_owned())));
        let mut subject = Subject {
            site: self,
            column,
            name,
            values,
            token: String::new(),
        };
        (settings["name"], settings["cell"]) = (json!(subject.name), json!(0));
        let created = self.ok("POST ~", settings).await;
        subject.note("uuid", &created.json["result"]["uuid"]);
        let mut schema = SCHEMA.to_owned();
        if subject.column.needs == "user" && !sql.is_empty() {
            schema += &Issuer::view_of(&format!("-- name: run\n-- shared\n{sql};"));
        }
        subject.note("earlier", &json!(subject.run(&schema).await.bookmark()));
        subject.note(
            "newest",
            &json!(
                subject
                    .run("INSERT INTO t VALUES ('first')")
                    .await
                    .bookmark()
            ),
        );
        subject.token = subject.token_for(subject.column.needs, &subject.name);
        subject
    }
}

impl Subject<'_> {
    fn note(&mut self, key: &'static str, value: &Value) {
        self.values.insert(
            key,
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned),
        );
    }

    pub(super) fn fill(&self, text: &str) -> String {
        self.values
            .iter()
            .fold(text.to_owned(), |text, (key, value)| {
                text.replace(&format!("{{{key}}}"), value)
            })
    }

    pub(super) async fn ok(&self, line: &str, body: Value) -> Reply {
        self.site.ok(&self.fill(line), body).await
    }

    pub(super) async fn run(&self, sql: &str) -> Reply {
        self.ok("POST ~/{database}/query", json!({ "sql": sql }))
            .await
    }

    /// Returns a token with these rights on a database and on the names that begin with its name and a hyphen.
    pub(super) fn token_for(&self, rights: &str, database: &str) -> String {
        if rights == "user" {
            return self.site.issuer.sign(&json!({ "sub": database }));
        }
        let grants = rights.split(' ').flat_map(|word| {
            let names = match word.strip_suffix('*') {
                Some(_) => vec!["*".to_owned()],
                None => vec![database.to_owned(), format!("{database}-*")],
            };
            // Where any token will do, or none is needed, this one may read another database.
            match word.trim_end_matches('*').parse() {
                Ok(right) => Vec::from_iter(names.into_iter().map(|it| (right, it))),
                Err(_) => vec![(Right::Read, "other".to_owned())],
            }
        });
        let is_first_use = self.column.route == "PUT /tidemark/v1/databases/{database}";
        sign(
            &self.site.key,
            &self.name,
            &Vec::from_iter(grants),
            is_first_use.then_some(&self.name),
        )
    }

    /// Returns a token that may do anything with one table. It may also administer, if the route needs that.
    pub(super) fn token_of(&self, table: &str) -> String {
        let rules = json!([{ "t": [table], "a": TableAction::ALL }]);
        let tables = json!({ &self.name: rules, format!("{}-*", self.name): rules });
        let administers = self.column.needs.contains("administer");
        let rights = administers.then(|| (Right::Administer, vec!["*".to_owned()]));
        let claims = Claims {
            tidemark: Some(rights.into_iter().collect()),
            ..Claims::default()
        };
        let members = [("tables", tables), ("template", json!(self.name))];
        let is_first_use = self.column.route == "PUT /tidemark/v1/databases/{database}";
        (self.site.key).sign_with(&claims, &members[..=usize::from(is_first_use)])
    }

    /// Brings the database into the state that the route needs. Call this after the rule's own preparations.
    pub(super) async fn prepare(&mut self) {
        let request = self.column.request.clone();
        let link = |url: &Value| json!(url.as_str().unwrap().rsplit('/').next());
        if request.contains("{generation}") {
            let generation = async |it: &Self| {
                it.ok("GET /db/{database}/info", Value::Null).await.json["current_generation"]
                    .clone()
            };
            let earlier = generation(self).await;
            self.run("INSERT INTO t VALUES ('second')").await;
            let wanted = if request.contains("sync") {
                earlier
            } else {
                generation(self).await
            };
            self.note("generation", &wanted);
        } else if request.contains("/uploads/") {
            let offer = self
                .ok(
                    "POST ~/{database}/import",
                    json!({ "action": "init", "etag": self.etag() }),
                )
                .await;
            self.note("secret", &link(&offer.json["result"]["upload_url"]));
        } else if request.contains("/downloads/") {
            let token = format!("Bearer {}", self.site.root);
            let done = self
                .export(&self.site.home().url(), &[("authorization", &token)])
                .await;
            self.note(
                "secret",
                &link(&done.json["result"]["result"]["signed_url"]),
            );
        } else if request.ends_with("/undelete") {
            self.ok("DELETE ~/{database}", Value::Null).await;
        } else if request.ends_with("/remains") {
            let erased = self
                .ok("POST /tidemark/v1/erasures/{uuid}", Value::Null)
                .await;
            self.note("erasure", &erased.json["result"]);
        }
    }

    /// Makes the route ask for something else from now on.
    pub(super) fn vary(&mut self) {
        let (earlier, newest) = (self.fill("{earlier}"), self.fill("{newest}"));
        self.values.extend([
            ("sql", "INSERT INTO t VALUES ('other')".to_owned()),
            ("name", "other".to_owned()),
            ("new", self.fill("{new}er")),
            ("earlier", newest),
            ("newest", earlier),
        ]);
        let body = self
            .column
            .body
            .replace("disabled", "auto")
            .replace("100mb", "200mb");
        self.column.body = body.replace(r#"{"cell":1}"#, r#"{"cell":0}"#).leak();
    }

    /// Returns all that a route could change.
    pub(super) async fn state(&self) -> Vec<Value> {
        let (site, mut state) = (self.site, Vec::new());
        for line in [
            "GET ~/{database}",
            "GET ~/{database}/time_travel/bookmark",
            "GET ~/{database}/move",
            "GET ~/{new}",
        ] {
            state.push(
                site.ask(site.home(), &self.fill(line), Value::Null)
                    .await
                    .json["result"]
                    .clone(),
            );
        }
        let revoked = site
            .ok("GET /tidemark/v1/tokens/revoked", Value::Null)
            .await;
        state.push(revoked.text.contains(&self.fill("\"{new}\"")).into());
        state
    }

    /// Asks the route at the home, with the token that it needs.
    pub(super) async fn send(&self, headers: Headers<'_>) -> Outcome {
        self.send_as(&self.site.home().url(), &self.token, headers)
            .await
    }

    /// Asks the route. An empty token is none.
    pub(super) async fn send_as(&self, url: &str, token: &str, headers: Headers<'_>) -> Outcome {
        let bearer = format!("Bearer {token}");
        let mut headers = [
            headers,
            &[
                ("x-namespace", &self.name),
                ("x-d1-database-id", &self.name),
            ],
        ]
        .concat();
        if self.column.is_socket() {
            return self.converse(url, token, &headers).await;
        }
        headers.extend((!token.is_empty()).then_some(("authorization", &*bearer)));
        let request = &self.column.request;
        Outcome::of(&if request.ends_with("/import") {
            self.import(url, &headers).await
        } else if request.ends_with("/export") {
            self.export(url, &headers).await
        } else {
            send(
                url,
                &self.fill(request),
                &headers,
                self.fill(self.column.body),
            )
            .await
        })
    }

    fn etag(&self) -> String {
        format!(
            "{:032x}",
            u128::from_be_bytes(Md5::digest(self.values["sql"].clone() + ";").into())
        )
    }

    async fn import(&self, url: &str, headers: Headers<'_>) -> Reply {
        let (line, etag) = (self.fill(&self.column.request), self.etag());
        let mut reply = send(
            url,
            &line,
            headers,
            json!({ "action": "init", "etag": etag }).to_string(),
        )
        .await;
        if let Some(link) = reply.json["result"]["upload_url"].as_str() {
            send(link, "PUT ", &[], self.values["sql"].clone() + ";").await;
            let ingest = json!({ "action": "ingest", "etag": etag, "filename": reply.json["result"]["filename"] });
            reply = send(url, &line, headers, ingest.to_string()).await;
        }
        poll(url, &line, headers, reply).await
    }

    async fn export(&self, url: &str, headers: Headers<'_>) -> Reply {
        let line = self.fill("POST ~/{database}/export");
        let first = send(
            url,
            &line,
            headers,
            json!({ "output_format": "polling" }).to_string(),
        )
        .await;
        poll(url, &line, headers, first).await
    }

    /// Greets a WebSocket, sends the messages of the body, and waits for the answer to the last one or for an error.
    async fn converse(&self, url: &str, token: &str, headers: Headers<'_>) -> Outcome {
        let url = url.replacen("http", "ws", 1) + &self.fill(&self.column.request[3..]);
        let mut request = url.into_client_request().unwrap();
        for (name, value) in headers {
            request.headers_mut().insert(
                name.parse::<reqwest::header::HeaderName>().unwrap(),
                value.parse().unwrap(),
            );
        }
        let field = if self.column.kind == Kind::Sql {
            "jwt"
        } else {
            "token"
        };
        let hello = json!({ "type": "hello", field: (!token.is_empty()).then_some(token) });
        let text = format!("{hello}{}", self.fill(self.column.body));
        let conversation = async {
            let (mut socket, _) = tokio_tungstenite::connect_async(request).await?;
            for message in serde_json::Deserializer::from_str(&text).into_iter::<Value>() {
                socket.send(message.unwrap().to_string().into()).await?;
            }
            while let Some(message) = socket.next().await {
                let text = message?.to_string();
                let has_failed = text.contains("error");
                if has_failed || text.contains(r#""request_id":2"#) || text.contains(r#""answers""#)
                {
                    return Ok(Outcome {
                        has_succeeded: !has_failed,
                        text,
                    });
                }
            }
            anyhow::bail!("the socket has ended")
        };
        let outcome = timeout(wait::SOON, conversation).await.expect("an answer");
        outcome.unwrap_or_else(|error: anyhow::Error| Outcome {
            has_succeeded: false,
            text: error.to_string(),
        })
    }
}

impl Outcome {
    fn of(reply: &Reply) -> Self {
        // The description of the API has examples of failures.
        let has_failed =
            reply.json["openapi"].is_null() && FAILURES.iter().any(|it| reply.text.contains(it));
        Self {
            has_succeeded: reply.status == 200 && !has_failed,
            text: format!(
                "{} {}",
                reply.status,
                String::from_iter(reply.text.chars().take(600))
            ),
        }
    }
}

fn sign(
    key: &SigningKey,
    name: &str,
    grants: &[(Right, String)],
    template: Option<&String>,
) -> String {
    let mut rights = BTreeMap::<_, Vec<_>>::new();
    for (right, database) in grants {
        rights.entry(*right).or_default().push(database.clone());
    }
    let claims = Claims {
        sub: Some(name.to_owned()),
        tidemark: Some(rights),
        ..Claims::default()
    };
    key.sign_with(
        &claims,
        &Vec::from_iter(template.map(|it| ("template", json!(it)))),
    )
}

pub(super) async fn send(url: &str, line: &str, headers: Headers<'_>, body: String) -> Reply {
    let (method, path) = line.split_once(' ').unwrap();
    let (api, path) = (Api::new(url), path.replace('~', &Api::path("")));
    api.send(method.parse().unwrap(), &path, headers, body)
        .await
        .unwrap()
}

/// Returns the last answer of an import or export.
async fn poll(url: &str, line: &str, headers: Headers<'_>, mut reply: Reply) -> Reply {
    while reply.json["result"]["status"] == "active" {
        let at = &reply.json["result"]["at_bookmark"];
        let body = json!({ "action": "poll", "output_format": "polling", "current_bookmark": at });
        reply = send(url, line, headers, body.to_string()).await;
    }
    reply
}
