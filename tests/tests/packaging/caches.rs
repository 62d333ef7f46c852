//! Runs nginx and Varnish as shared caches, with the samples of `deploy/proxy`, in front of a replica.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use reqwest::{Method, Url};
use serde_json::json;
use tidemark_host::Io;
use tidemark_skip::skipped;
use tidemark_tests::program::Group;
use tidemark_tests::{Api, Authority, Node, QueryTokens, Reply, free_ports, wait};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::node_program;
use crate::proxies::{NGINX, check_streams, connect, nginx};

const VARNISH: &str = include_str!("../../../deploy/proxy/varnish.vcl");
const AT_ONCE: usize = 200;

#[tokio::test(flavor = "multi_thread")]
async fn nginx_shares_what_is_public_and_nothing_else() {
    check(
        NGINX,
        "https://localhost:PORT/sql",
        nginx,
        &["tidemark.log", "error.log"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn varnish_shares_what_is_public_and_nothing_else() {
    check(VARNISH, "http://127.0.0.1:PORT", varnish, &[]).await;
}

fn varnish(sample: &str, home: &Path, port: u16) -> Command {
    let file = home.join("default.vcl");
    std::fs::write(&file, sample).expect("write the configuration");
    let mut command = Command::new("varnishd");
    command.args([
        "-j",
        "none",
        "-F",
        "-T",
        "none",
        "-p",
        "vsl_space=1M",
        "-a",
        &format!("127.0.0.1:{port}"),
    ]);
    command
        .arg("-f")
        .arg(file)
        .arg("-n")
        .arg(home.join("varnish"));
    command
}

async fn check(sample: &str, base: &str, prepare: fn(&str, &Path, u16) -> Command, logs: &[&str]) {
    let home = tempfile::tempdir().expect("make a temporary directory");
    let roots = Authority::found(home.path()).roots();
    let chat = QueryTokens::start(node_program(), &["--allow-origin", "https://app.example"]).await;
    let sample = sample.replace(
        "127.0.0.1:8787",
        &chat.cluster.replicas[0].address().to_string(),
    );
    let port = free_ports(1);
    let mut command = prepare(&sample, home.path(), port);
    let mut proxy = match Group::start(command.stdout(Stdio::null())) {
        Ok(proxy) => proxy,
        Err(error) => return skipped(&format!("{command:?}: {error}")),
    };
    let base = base.replace("PORT", &port.to_string());
    // A cache adds headers of its own.
    let api = Api::with_roots(&base, &roots).undescribed();
    wait::soon("the cache answers", async || {
        assert_eq!(proxy.ended(), None, "{command:?}");
        api.get("/health").await.ok()
    })
    .await;
    let token = chat.token(QueryTokens::SQL, 600, 0);
    let cache = Cache {
        chat,
        api,
        base,
        roots,
        token,
    };
    cache.many_requests_reach_the_node_as_one().await;
    cache.strangers_get_nothing().await;
    cache.session_reads_its_own_write().await;
    cache.many_long_polls_reach_the_node_as_one().await;
    cache.stale_answers_are_revalidated().await;
    cache.kept_answer_shows_its_age().await;
    let streams = check_streams(&cache.base, &cache.roots, "chat", QueryTokens::TOKEN);
    timeout(wait::SOON, streams).await.expect("events in time");
    for log in logs {
        let text = std::fs::read_to_string(home.path().join(log)).expect("a log");
        assert!(!text.contains(&cache.token), "{log}");
    }
}

struct Cache {
    chat: QueryTokens,
    api: Api,
    base: String,
    roots: PathBuf,
    /// A query token whose cached responses stay fresh throughout the test.
    token: String,
}

impl Cache {
    async fn many_requests_reach_the_node_as_one(&self) {
        let path = self.room("lobby", &[]);
        all_get(self.send_at_once(&path).await, "hello").await;
        assert_eq!(self.answered(200).await, 1);

        // The cached response has CORS headers, although the request that filled the cache had no `Origin`.
        let page = self.get(&path, &[("origin", "https://app.example")]).await;
        assert_eq!(page.header("access-control-allow-origin"), Some("*"));
        let etag = page.header("etag").expect("an ETag");
        assert_eq!(
            self.get(&path, &[("if-none-match", etag)]).await.status,
            304
        );
        assert_eq!((self.answered(200).await, self.answered(304).await), (1, 0));

        let longest = self.room(&"x".repeat(8000 - self.room("", &[]).len()), &[]);
        for _ in 0..2 {
            assert_eq!(self.get(&longest, &[]).await.status, 200);
        }
        assert_eq!(self.answered(200).await, 2);
    }

    async fn strangers_get_nothing(&self) {
        let (bare, bearer) = (
            QueryTokens::room("lobby", &[]),
            format!("Bearer {}", self.token),
        );
        for header in [
            QueryTokens::OWNER,
            ("x-auth-key", QueryTokens::TOKEN),
            ("authorization", &bearer),
        ] {
            assert_eq!(
                self.get(&bare, &[header]).await.json["rows"],
                json!([["hello"]])
            );
            assert_eq!(self.get(&bare, &[]).await.status, 401);
        }
        let other = self.chat.token("SELECT 1", 600, 0);
        for (token, status) in [("wrong", 401), (&other, 403)] {
            let path = QueryTokens::room("lobby", &[("token", token)]);
            assert_eq!(self.get(&path, &[]).await.status, status);
        }
        assert_eq!(self.get("/metrics", &[]).await.status, 403);
    }

    async fn session_reads_its_own_write(&self) {
        let write = self
            .api
            .query("chat", "INSERT INTO messages VALUES ('lobby', 'mine')");
        let written = write
            .header(QueryTokens::OWNER.0, QueryTokens::OWNER.1)
            .ok()
            .await
            .bookmark();
        let (old, new) = (json!([["hello"]]), json!([["hello"], ["mine"]]));
        let session = ("x-d1-bookmark", &*written);
        for (path, headers, rows) in [
            (self.room("lobby", &[("after", &written)]), &[][..], &new),
            (self.room("lobby", &[]), &[session], &new),
            (
                QueryTokens::room("lobby", &[]),
                &[session, QueryTokens::OWNER],
                &new,
            ),
            (self.room("lobby", &[]), &[], &old),
        ] {
            assert_eq!(
                &self.get(&path, headers).await.json["rows"],
                rows,
                "{path} {headers:?}"
            );
        }
    }

    async fn many_long_polls_reach_the_node_as_one(&self) {
        let empty = self.get(&self.room("news", &[]), &[]).await;
        let path = self.room(
            "news",
            &[("unless", empty.header("etag").expect("an ETag"))],
        );
        let before = self.answered(200).await;
        let polls = self.send_at_once(&path).await;
        self.chat
            .write("INSERT INTO messages VALUES ('news', 'headline')")
            .await;
        all_get(polls, "headline").await;
        // nginx starts a new group of coalesced requests every 10 s.
        let passed = self.answered(200).await - before;
        assert!(matches!(passed, 1 | 2), "{passed}");
    }

    async fn stale_answers_are_revalidated(&self) {
        let token = self.chat.token(QueryTokens::SQL, 1, 600);
        let [same, changed] =
            ["news", "hall"].map(|room| QueryTokens::room(room, &[("token", &token)]));
        assert_eq!(self.get(&changed, &[]).await.json["rows"], json!([]));
        self.chat
            .write("INSERT INTO messages VALUES ('hall', 'later')")
            .await;
        wait::soon("the cache has asked again for both", async || {
            assert_eq!(
                self.get(&same, &[]).await.json["rows"],
                json!([["headline"]])
            );
            let is_new = self.get(&changed, &[]).await.json["rows"] == json!([["later"]]);
            (is_new && self.answered(304).await > 0).then_some(())
        })
        .await;
    }

    /// Without its age, a browser would cache a response for its whole lifetime again, beyond the token's expiry.
    async fn kept_answer_shows_its_age(&self) {
        let path = self.room("attic", &[]);
        let date = async |path: &str| self.get(path, &[]).await.header("date").map(str::to_owned);
        let first = date(&path).await;
        assert!(first.is_some());
        wait::soon("the next second begins", async || {
            (date("/health").await != first).then_some(())
        })
        .await;
        assert_eq!(date(&path).await, first);
    }

    fn node(&self) -> &Node {
        &self.chat.cluster.replicas[0]
    }

    fn room(&self, room: &str, more: &[(&str, &str)]) -> String {
        QueryTokens::room(room, &[&[("token", &*self.token)], more].concat())
    }

    async fn get(&self, path: &str, headers: &[(&str, &str)]) -> Reply {
        self.api
            .send(Method::GET, path, headers, "")
            .await
            .expect("the cache answers")
    }

    /// Returns how many reads by GET the node has answered with this status.
    async fn answered(&self, status: u16) -> u64 {
        let name =
            format!(r#"tidemark_http_requests_total{{route="cached_query",status="{status}"}}"#);
        let count = self.node().api().metric(&name).await.expect("the metrics");
        count.map_or(0, |count| count.to_string().parse().expect("a count"))
    }

    /// Sends all requests while the node is frozen, so that none can be answered before the last has left.
    async fn send_at_once(&self, path: &str) -> Vec<Box<dyn Io>> {
        let url: Url = self.base.parse().expect("a URL");
        let (prefix, host) = (url.path().trim_end_matches('/'), url.authority());
        let request =
            format!("GET {prefix}{path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
        let connections = (0..AT_ONCE).map(|_| connect(&self.base, &self.roots));
        let mut connections = futures_util::future::join_all(connections).await;
        self.node().freeze();
        for connection in &mut connections {
            connection
                .write_all(request.as_bytes())
                .await
                .expect("send");
            connection.flush().await.expect("send");
        }
        self.node().thaw();
        connections
    }
}

async fn all_get(connections: Vec<Box<dyn Io>>, text: &str) {
    for mut connection in connections {
        let mut answer = String::new();
        let read = timeout(wait::SOON, connection.read_to_string(&mut answer)).await;
        read.expect("an answer in time").expect("an answer");
        assert!(
            answer.starts_with("HTTP/1.1 200") && answer.contains(text),
            "{answer}"
        );
    }
}
