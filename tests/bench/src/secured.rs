//! The cost of security: point reads with and without TLS and signed tokens.
//!
//! Connections last for one round, which includes their handshakes: less than 1% of the CPU time at the default length.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidemark_client::Client;
use tidemark_host::{Address, Connector, TcpConnector};
use tidemark_net::{TlsConnector, Trust};
use tidemark_protocol::Right;
use tidemark_tests::{Authority, Claims, Cluster, SigningKey};

use crate::http::figures_of;
use crate::load::{self, Request, post};
use crate::median::median;
use crate::server::{cpu_seconds, node_program};

const ROWS: u64 = 50_000;
const PATH: &str = "/client/v4/accounts/bench/d1/database/bench/query";
/// The static token that the node is configured with.
const TOKEN: &str = "token-of-the-benchmark";

/// A configuration to measure. It gets one result row per connection count.
struct Line {
    name: &'static str,
    connector: Arc<dyn Connector>,
    tls: bool,
    request: Request,
}

pub(crate) async fn run(
    duration: Duration,
    rounds: usize,
    connections: &[u64],
) -> anyhow::Result<()> {
    let files = tempfile::tempdir()?;
    let authority = Authority::found(files.path());
    let key = SigningKey::generate();
    let keys = files.path().join("token-keys.pem");
    std::fs::write(&keys, key.public_pem())?;
    let [certificate, private, keys] =
        [authority.certificate(), authority.key(), keys].map(|path| path.display().to_string());
    // TLS and plain HTTP share one port: the node accepts plain HTTP from its own machine.
    let words = [
        ["--tls-cert", &certificate],
        ["--tls-key", &private],
        ["--token-key-file", &keys],
        ["--token", TOKEN],
    ];
    let cluster = Cluster::with_flags(&node_program()?, &[], &words.concat()).await;
    let node = &cluster.primary;
    let client = Client::builder(node.url()).token(TOKEN).build()?;
    client.create_database("bench").await?;
    let database = client.database("bench");
    database
        .exec("CREATE TABLE item(id INTEGER PRIMARY KEY, value INTEGER NOT NULL)")
        .await?;
    database
        .exec(format!(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS}) \
             INSERT INTO item SELECT i, i * 7 FROM n"
        ))
        .await?;

    let claims = Claims {
        sub: Some("bench".to_owned()),
        jti: Some("0123456789abcdef0123456789abcdef".to_owned()),
        tidemark: Some(BTreeMap::from([(Right::Read, vec!["bench".to_owned()])])),
        ..Claims::default()
    };
    let signed = key.sign(&claims);
    let tls: Arc<dyn Connector> =
        Arc::new(TlsConnector::new(Trust::file(authority.roots())?, None));
    let plain: Arc<dyn Connector> = Arc::new(TcpConnector);
    let line = |name, connector: &Arc<dyn Connector>, tls, token: &str| Line {
        name,
        connector: Arc::clone(connector),
        tls,
        request: read(token),
    };
    // The first line is the baseline.
    let lines = [
        line("plain HTTP, token of the file", &plain, false, TOKEN),
        line("TLS, token of the file", &tls, true, TOKEN),
        line("plain HTTP, signed token", &plain, false, &signed),
        line("TLS, signed token", &tls, true, &signed),
    ];
    println!(
        "| point read by | connections | requests/s | p50 us | p99 us | server CPU us/request | CPU beside the first |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    for &connections in connections {
        let mut figures: [Vec<[f64; 4]>; 4] = Default::default();
        for _ in 0..rounds {
            // Interleave the rounds, so that background noise affects all configurations equally.
            for (line, figures) in lines.iter().zip(&mut figures) {
                let address = Address {
                    tls: line.tls,
                    host: node.address().ip().to_string(),
                    port: node.address().port(),
                };
                let before = cpu_seconds(node.pid())?;
                let (connector, request) = (Arc::clone(&line.connector), line.request.clone());
                let round = load::run_by(connector, address, connections, duration, request);
                let round = round.await?;
                figures.push(figures_of(&round, cpu_seconds(node.pid())? - before));
            }
        }
        for (line, rounds) in lines.iter().zip(&figures) {
            let [rate, p50, p99, cpu] = [0, 1, 2, 3].map(|figure| median(rounds, figure));
            let beside = cpu / median(&figures[0], 3);
            let name = line.name;
            println!(
                "| {name} | {connections} | {rate:.0} | {p50:.0} | {p99:.0} | {cpu:.1} | {beside:.3} |"
            );
        }
    }
    Ok(())
}

/// Reads of one row by its id, with this token.
fn read(token: &str) -> Request {
    let headers = format!("authorization: Bearer {token}\r\n");
    Arc::new(move |number: u64| {
        let row = 1 + number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % ROWS;
        let body =
            format!(r#"{{"sql":"SELECT id, value FROM item WHERE id = ?","params":[{row}]}}"#);
        post(PATH, &headers, &body)
    })
}
