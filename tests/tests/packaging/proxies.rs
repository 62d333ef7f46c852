//! Runs nginx and Caddy with the samples of `deploy/proxy`, under the prefix and at the root.
//!
//! They stand in front of a replica, so the leader must learn the client's URL across two hops.

use std::path::Path;
use std::process::{Command, Stdio};

use futures_util::{SinkExt, StreamExt};
use reqwest::{Method, Version};
use serde_json::{Value, json};
use tidemark_host::{Address, Connector, Io};
use tidemark_net::{TlsConnector, Trust};
use tidemark_skip::skipped;
use tidemark_tests::program::{self, Group};
use tidemark_tests::{Api, Authority, Cluster, Place, TransferTool, free_ports, wait};
use tokio::time::timeout;
use tokio_tungstenite::client_async;

use crate::node_program;

pub(crate) const NGINX: &str = include_str!("../../../deploy/proxy/nginx.conf");
const TOKEN: &str = "token-of-the-tests";
const CADDY: &str = include_str!("../../../deploy/proxy/Caddyfile");

#[tokio::test(flavor = "multi_thread")]
async fn node_works_behind_nginx() {
    check(NGINX, nginx).await;
}

/// Adapts the sample to a folder and a port, and returns the command that runs it.
pub(crate) fn nginx(sample: &str, home: &Path, port: u16) -> Command {
    let site = sample
        .replace("listen 443", &format!("listen 127.0.0.1:{port}"))
        .replace("/etc/ssl/tidemark/", "")
        .replace("/var/cache/", "")
        .replace("/var/log/nginx/", "");
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let folders = folders
        .map(|name| format!("{name}_temp_path {name};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid pid; error_log stderr; events {{}}\n\
             http {{ access_log off; {folders}\n{site} }}"
    );
    std::fs::write(home.join("nginx.conf"), config).expect("write the configuration");
    let mut command = Command::new("nginx");
    command.args(["-c", "nginx.conf", "-p"]).arg(home);
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn node_works_behind_caddy() {
    check(CADDY, |sample, home, port| {
        let site = format!("localhost:{port} {{\nbind 127.0.0.1\ntls certificate.pem key.pem");
        let site = sample.replace("db.example {", &site);
        let config = site.replace("log {", "admin off\nauto_https off\nlog {\nlevel error");
        std::fs::write(home.join("Caddyfile"), config).expect("write the configuration");
        let mut command = Command::new("caddy");
        command.arg("run").current_dir(home);
        command.envs([("XDG_DATA_HOME", home), ("XDG_CONFIG_HOME", home)]);
        command
    })
    .await;
}

/// Checks the answers of a proxy whose node is down.
async fn check_outage(base: &str, roots: &Path) {
    let api = Api::with_roots(base, roots).undescribed();
    for route in ["changes", "live?sql=SELECT+1"] {
        let path = format!("/tidemark/v1/databases/shop/{route}");
        let ask = async |accept| {
            let headers = [("accept", accept)];
            api.send(Method::GET, &path, &headers, "")
                .await
                .expect("an answer")
        };
        let events = ask("text/event-stream").await;
        assert_eq!(
            (events.status, events.header("content-type")),
            (200, Some("text/event-stream"))
        );
        assert_eq!(events.header("access-control-allow-origin"), Some("*"));
        assert_eq!(ask("application/x-ndjson").await.status, 502);
    }
}

/// `prepare` adapts the sample to a folder and a port, and returns the command that runs it.
async fn check(sample: &str, prepare: fn(&str, &Path, u16) -> Command) {
    let home = tempfile::tempdir().expect("make a temporary directory");
    let roots = Authority::found(home.path()).roots();
    let mut cluster =
        Cluster::with_flags(node_program(), &[Place::near("APAC")], &["--token", TOKEN]).await;
    let sample = sample.replace("127.0.0.1:8787", &cluster.replicas[0].address().to_string());
    let at_root = sample
        .replace("redir /sql /sql/ 308", "")
        .replace("/sql", "");
    let mut proxies = Vec::new();
    for (sample, prefix, database) in [(sample, "/sql", "below"), (at_root, "", "root")] {
        let port = free_ports(1);
        let mut command = prepare(&sample, home.path(), port);
        let mut proxy = match Group::start(command.stdout(Stdio::null())) {
            Ok(proxy) => proxy,
            Err(error) => return skipped(&format!("{command:?}: {error}")),
        };
        let base = format!("https://localhost:{port}{prefix}");
        let api = owner(&base, &roots);
        wait::soon("the proxy answers", async || {
            assert_eq!(proxy.ended(), None, "{command:?}");
            api.get("/health").await.ok()
        })
        .await;
        api.create(database).await;
        check_transfers(&base, &roots, database).await;
        timeout(wait::SOON, check_hrana(&base, &roots, database))
            .await
            .expect("answers in time");
        check_browser(&base, &roots, database).await;
        timeout(wait::SOON, check_streams(&base, &roots, database, TOKEN))
            .await
            .expect("events in time");
        proxies.push((proxy, base));
    }
    cluster.stop().await;
    for (_proxy, base) in proxies {
        check_outage(&base, &roots).await;
    }
}

fn owner(base: &str, roots: &Path) -> Api {
    Api::with_roots(base, roots).with_token(Some(TOKEN.to_owned()))
}

async fn check_transfers(base: &str, roots: &Path, database: &str) {
    let tool = TransferTool::through(owner(base, roots), base.to_owned());
    // The file is larger than nginx allows by default.
    let text = "tide".repeat(100_000);
    let rows = format!("INSERT INTO t VALUES ('{text}');\n").repeat(3);
    tool.import(database, &format!("CREATE TABLE t (v);\n{rows}"))
        .await;
    assert_eq!(tool.export(database).await.matches(&text).count(), 3);

    let mut shell = Command::new(node_program());
    shell
        .args(["shell", "--url", base, "--database", database, "--tls-ca"])
        .arg(roots);
    shell.args(["--token", TOKEN, "-c", "SELECT sum(length(v)) FROM t"]);
    let ran = program::run(&mut shell, wait::SOON)
        .await
        .expect("start the shell");
    assert!(ran.success() && ran.out.contains("1200000"), "{ran:?}");
}

async fn check_hrana(base: &str, roots: &Path, database: &str) {
    let stmt = json!({ "sql": "UPDATE t SET v = v RETURNING v" });
    let assert_rows = |answer: &Value| {
        let rows = answer["response"]["result"]["rows"].as_array();
        assert_eq!(rows.map(Vec::len), Some(3), "{answer}");
    };
    let body = json!({ "requests": [{ "type": "execute", "stmt": stmt }] }).to_string();
    let (api, path) = (owner(base, roots), format!("/db/{database}/v3/pipeline"));
    let reply = api
        .send(Method::POST, &path, &[], body)
        .await
        .expect("an answer");
    assert_rows(&reply.json["results"][0]);

    let stream = connect(base, roots).await;
    let url = format!("{}/db/{database}/", base.replace("https", "wss"));
    let (mut socket, _) = client_async(url, stream).await.expect("a WebSocket");
    let request =
        |id: u32, request| json!({ "type": "request", "request_id": id, "request": request });
    for message in [
        json!({ "type": "hello", "jwt": TOKEN }),
        request(1, json!({ "type": "open_stream", "stream_id": 0 })),
        request(
            2,
            json!({ "type": "execute", "stream_id": 0, "stmt": stmt }),
        ),
    ] {
        socket.send(message.to_string().into()).await.expect("send");
    }
    loop {
        let message = socket.next().await.expect("a message").expect("a frame");
        let answer: Value = serde_json::from_slice(&message.into_data()).unwrap_or_default();
        if answer["request_id"] == 2 {
            return assert_rows(&answer);
        }
    }
}

pub(crate) async fn connect(base: &str, roots: &Path) -> Box<dyn Io> {
    let trust = Trust::file(roots.to_owned()).expect("the authorities");
    let address = Address::of(&base.parse().expect("a URL")).expect("an address");
    let connector = TlsConnector::new(trust, None);
    connector.connect(&address).await.expect("a connection")
}

/// Checks that one small write arrives on each kind of open stream, and so waits in no buffer.
pub(crate) async fn check_streams(base: &str, roots: &Path, database: &str, token: &str) {
    let url = format!("{base}/tidemark/v1/databases/{database}");
    let tls = Trust::file(roots.to_owned())
        .expect("the authorities")
        .client_config();
    let http = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .build()
        .expect("a client");
    let sql = "SELECT name FROM sqlite_schema";
    let mut streams = Vec::new();
    for (path, accept) in [
        ("changes", "application/x-ndjson"),
        ("changes", "text/event-stream"),
        (&format!("live?sql={sql}"), "text/event-stream"),
    ] {
        let request = http.get(format!("{url}/{path}")).header("accept", accept);
        let mut stream = request.bearer_auth(token).send().await.expect("a stream");
        assert_eq!(stream.status(), 200, "{path}");
        stream.chunk().await.expect("its first message");
        streams.push(stream);
    }
    let live = format!("{}/live", url.replacen("http", "ws", 1));
    let (mut socket, _) = client_async(live, connect(base, roots).await)
        .await
        .expect("a WebSocket");
    for message in [
        json!({ "type": "hello", "token": token }),
        json!({ "type": "watch", "id": 1, "sql": sql }),
    ] {
        socket.send(message.to_string().into()).await.expect("send");
    }
    socket
        .next()
        .await
        .expect("its first message")
        .expect("a frame");

    let write = Api::with_roots(base, roots)
        .undescribed()
        .query(database, "CREATE TABLE streamed (v)");
    write
        .header("authorization", &format!("Bearer {token}"))
        .ok()
        .await;
    for mut stream in streams {
        let mut text = String::new();
        while !text.contains("streamed") {
            let chunk = stream
                .chunk()
                .await
                .expect("a chunk")
                .expect("an open stream");
            text += &String::from_utf8_lossy(&chunk);
        }
    }
    loop {
        let message = socket.next().await.expect("a message").expect("a frame");
        if message.to_string().contains("streamed") {
            return;
        }
    }
}

/// Sends requests as a browser does: over HTTP/2, and with relative URLs resolved against the page.
async fn check_browser(base: &str, roots: &Path, database: &str) {
    let mut tls = Trust::file(roots.to_owned())
        .expect("the authorities")
        .client_config();
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let http = reqwest::Client::builder().tls_backend_preconfigured(tls);
    let http = http.timeout(wait::SOON).build().expect("a client");
    let page = http.get(base).send().await.expect("the console");
    let url = page.url().clone();
    assert_eq!(
        (url.to_string(), page.version()),
        (format!("{base}/"), Version::HTTP_2)
    );
    let page = page.text().await.expect("its text");
    let files = page.split('"').filter(|part| part.contains("console/"));
    let files: Vec<_> = files.map(|file| (file, 200)).collect();
    assert!(!files.is_empty(), "{page}");
    for (path, status) in files
        .into_iter()
        .chain([("metrics", 403), ("metrics/", 403)])
    {
        let got = http
            .get(url.join(path).expect("a URL"))
            .send()
            .await
            .expect("an answer");
        assert_eq!(got.status(), status, "{path}");
        assert!(got.url().as_str().starts_with(base), "{path}");
    }

    let query = http.post(format!("{base}{}/query", Api::path(database)));
    let query = query.header("origin", url.origin().ascii_serialization());
    let query = query
        .bearer_auth(TOKEN)
        .header("accept-encoding", "gzip, zstd")
        .body(r#"{"sql":"SELECT v FROM t"}"#);
    let answer = query.send().await.expect("an answer");
    assert_eq!(answer.headers()["content-encoding"], "zstd");
    let body = answer.bytes().await.expect("its body");
    assert!(zstd::decode_all(&body[..]).expect("zstd").len() > 1_200_000);
}
