//! Reads and durable writes over HTTP, compared with baselines: a handler that returns bytes from memory, raw writes to the same
//! disk, PostgreSQL if installed, and another build of Tidemark.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidemark_protocol::headers::BOOKMARK;
use tidemark_tests::{Cluster, Place};

use crate::agreed::agreed;
use crate::append;
use crate::cell::{ROWS, account, fill};
use crate::empty::ANSWER;
use crate::load::{self, Request, Round, post};
use crate::median::median;
use crate::postgres::{Postgres, Transport};
use crate::server::{Empty, cpu_seconds, node_program};

const PATH: &str = "/client/v4/accounts/bench/d1/database/bench/query";
/// About what a log of rows, not pages, would write for an update.
const ROW_BYTES: usize = 128;
/// How long a replica may take to have the table.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(30);

pub(crate) async fn run(
    duration: Duration,
    rounds: usize,
    connections: &[u64],
    only: &str,
    other: Option<&str>,
) -> anyhow::Result<()> {
    let cluster = filled(&node_program()?, &[]).await?;
    let row = |number: u64| 1 + number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % ROWS;
    let read_with = |headers: String| -> Request {
        Arc::new(move |number| {
            let body = format!(
                r#"{{"sql":"SELECT id, value FROM item WHERE id = ?","params":[{}]}}"#,
                row(number)
            );
            post(PATH, &headers, &body)
        })
    };
    let read = read_with(String::new());
    let range: Request = Arc::new(move |number| {
        let from = row(number).min(ROWS - 100);
        let body = format!(
            r#"{{"sql":"SELECT id, value FROM item WHERE id BETWEEN ? AND ?","params":[{from},{}]}}"#,
            from + 99
        );
        post(PATH, "", &body)
    });
    let update: Request = Arc::new(move |number| {
        let body = format!(
            r#"{{"sql":"UPDATE item SET value = value + 1 WHERE id = ?","params":[{}]}}"#,
            row(number)
        );
        post(PATH, "", &body)
    });
    let (node, node_pid) = (cluster.primary.address(), cluster.primary.pid());
    let empty = Empty::start(ANSWER.as_bytes())?;
    let same_bytes = Empty::start(&answer(node, &range).await?.bytes().await?)?;
    let http = |address, pid, request: &Request| Load::Http {
        address,
        pid,
        request: request.clone(),
    };
    let directory = cluster.primary.data();
    let bytes = log_bytes_per_update(&cluster, &update).await?;
    let syncs_page = Empty::syncing(ANSWER.as_bytes(), &directory, bytes)?;
    let syncs_row = Empty::syncing(ANSWER.as_bytes(), &directory, ROW_BYTES)?;
    let only_syncs = |name, handler: &Empty| Line {
        connections_max: 1,
        ..Line::new(
            name,
            Some("durable update"),
            http(handler.address, handler.pid(), &update),
        )
    };
    let mut lines = vec![
        Line::new(
            "empty handler",
            None,
            http(empty.address, empty.pid(), &read),
        ),
        Line::new(
            "point read",
            Some("empty handler"),
            http(node, node_pid, &read),
        ),
        Line::new(
            "the range's bytes",
            None,
            http(same_bytes.address, same_bytes.pid(), &range),
        ),
        Line::new(
            "100-row range",
            Some("the range's bytes"),
            http(node, node_pid, &range),
        ),
        Line::new("raw write", None, Load::Append { directory, bytes }),
        Line::new(
            "durable update",
            Some("raw write"),
            http(node, node_pid, &update),
        ),
        only_syncs("a handler that only syncs an update's page", &syncs_page),
        only_syncs("a handler that only syncs an update's row", &syncs_row),
    ];
    // The replica gets its own primary, or it would replicate the update workloads.
    let followed = filled(&node_program()?, &[Place::near("WEUR")]).await?;
    agreed(&followed, 0, FOLLOWED_WITHIN).await?;
    let newest = answer(followed.primary.address(), &read).await?;
    let in_session = |session: &str| {
        let (replica, header) = (&followed.replicas[0], format!("{BOOKMARK}: {session}\r\n"));
        http(replica.address(), replica.pid(), &read_with(header))
    };
    lines.extend([
        Line::new("a replica's read", None, in_session("first-unconstrained")),
        Line::new(
            "the same with a bookmark",
            Some("a replica's read"),
            in_session(newest.headers()[BOOKMARK].to_str()?),
        ),
    ]);
    let other = match other {
        Some(program) => Some(filled(program, &[]).await?),
        None => None,
    };
    if let Some(Cluster { primary, .. }) = &other {
        let same = |name, beside, request| {
            Line::new(
                name,
                Some(beside),
                http(primary.address(), primary.pid(), request),
            )
        };
        lines.extend([
            same("the other build's point read", "point read", &read),
            same(
                "the other build's durable update",
                "durable update",
                &update,
            ),
        ]);
    }
    if let Some(server) = Postgres::start(ROWS)?.map(Arc::new) {
        let same = |name, beside, by, last, statement: &str| {
            let transaction = format!("\\set id random(1, {last})\n{statement};\n");
            let server = Arc::clone(&server);
            Line::new(
                name,
                Some(beside),
                Load::Postgres {
                    server,
                    by,
                    transaction,
                },
            )
        };
        let update = "UPDATE item SET value = value + 1 WHERE id = :id";
        let read = "SELECT id, value FROM item WHERE id = :id";
        lines.extend([
            same(
                "PostgreSQL's point read",
                "point read",
                Transport::Socket,
                ROWS,
                read,
            ),
            same(
                "PostgreSQL's point read by TCP",
                "point read",
                Transport::Tcp,
                ROWS,
                read,
            ),
            same(
                "PostgreSQL's range",
                "100-row range",
                Transport::Socket,
                ROWS - 99,
                "SELECT id, value FROM item WHERE id BETWEEN :id AND :id + 99",
            ),
            same(
                "PostgreSQL's durable update",
                "durable update",
                Transport::Socket,
                ROWS,
                update,
            ),
            same(
                "PostgreSQL's durable update by TCP",
                "durable update",
                Transport::Tcp,
                ROWS,
                update,
            ),
        ]);
    }
    // Keep the selected workloads and their baselines.
    let wanted = |line: &Line| line.name.contains(only);
    let kept: Vec<_> = lines
        .iter()
        .filter(|line| wanted(line))
        .flat_map(|line| [Some(line.name), line.beside])
        .collect();
    lines.retain(|line| kept.contains(&Some(line.name)));

    // Flush other programs' dirty pages, such as a build's, which would otherwise stall the disk in some round.
    rustix::fs::sync();
    println!(
        "| workload | connections | requests/s | p50 us | p99 us | server CPU us/request | beside | requests/s of that | CPU of that |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- | --- | --- |");
    for &connections in connections {
        let fits = |line: &&Line| connections <= line.connections_max;
        let lines: Vec<_> = lines.iter().filter(fits).collect();
        let mut figures: Vec<Vec<[f64; 4]>> = vec![Vec::new(); lines.len()];
        for _ in 0..rounds {
            // Interleave the rounds, so that background noise affects all workloads equally.
            for (line, figures) in lines.iter().zip(&mut figures) {
                figures.push(line.load.round(connections, duration).await?);
            }
        }
        for (line, rounds) in lines.iter().zip(&figures) {
            let of = |figure| median(rounds, figure);
            print!(
                "| {} | {connections} | {:.0} | {:.0} | {:.0} | {:.1} |",
                line.name,
                of(0),
                of(1),
                of(2),
                of(3),
            );
            let beside = lines.iter().position(|of| Some(of.name) == line.beside);
            if let Some(beside) = beside {
                let ratio = |figure| of(figure) / median(&figures[beside], figure);
                println!(
                    " {} | {:.2} | {:.2} |",
                    lines[beside].name,
                    ratio(0),
                    ratio(3)
                );
            } else {
                println!(" | | |");
            }
        }
    }
    Ok(())
}

/// A node of this program, with the table that is read and updated.
async fn filled(program: &str, replicas: &[Place]) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(program, replicas).await;
    fill(&cluster.primary, ROWS).await?;
    Ok(cluster)
}

/// A workload. It gets one result row per connection count.
struct Line {
    name: &'static str,
    /// The name of this workload's baseline.
    beside: Option<&'static str>,
    load: Load,
    /// The workload is skipped at higher connection counts.
    connections_max: u64,
}

impl Line {
    fn new(name: &'static str, beside: Option<&'static str>, load: Load) -> Self {
        Self {
            name,
            beside,
            load,
            connections_max: u64::MAX,
        }
    }
}

/// What a round does.
enum Load {
    Http {
        address: SocketAddr,
        pid: u32,
        request: Request,
    },
    Postgres {
        server: Arc<Postgres>,
        by: Transport,
        transaction: String,
    },
    /// Writers in this process, whose CPU is the generator's as well.
    Append { directory: PathBuf, bytes: usize },
}

impl Load {
    async fn round(&self, connections: u64, duration: Duration) -> anyhow::Result<[f64; 4]> {
        match self {
            Self::Http {
                address,
                pid,
                request,
            } => {
                let cpu = cpu_seconds(*pid)?;
                let round = load::run(*address, connections, duration, request.clone()).await?;
                Ok(figures_of(&round, cpu_seconds(*pid)? - cpu))
            }
            Self::Append { directory, bytes } => {
                let pid = std::process::id();
                let cpu = cpu_seconds(pid)?;
                let round = append::run(directory.clone(), *bytes, connections, duration).await?;
                Ok(figures_of(&round, cpu_seconds(pid)? - cpu))
            }
            Self::Postgres {
                server,
                by,
                transaction,
            } => {
                let (server, by, transaction) = (Arc::clone(server), *by, transaction.clone());
                let round = move || server.round(by, &transaction, connections, duration);
                tokio::task::spawn_blocking(round).await?
            }
        }
    }
}

/// Fetches a sample response to `request`. All its responses have about the same length.
async fn answer(node: SocketAddr, request: &Request) -> anyhow::Result<reqwest::Response> {
    let request = request(ROWS / 2);
    let body = request.windows(4).position(|bytes| bytes == b"\r\n\r\n");
    let body = request[body.unwrap_or(0) + 4..].to_vec();
    let url = format!("http://{node}{PATH}");
    let sent = reqwest::Client::new().post(url).body(body).send().await?;
    Ok(sent.error_for_status()?)
}

/// What the log writes per update when many share an fsync.
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a few thousand"
)]
async fn log_bytes_per_update(cluster: &Cluster, update: &Request) -> anyhow::Result<usize> {
    const CONNECTIONS: u64 = 64;
    const DURATION: Duration = Duration::from_millis(300);
    let before = account(&cluster.primary).await?;
    let address = cluster.primary.address();
    let round = load::run(address, CONNECTIONS, DURATION, update.clone()).await?;
    let after = account(&cluster.primary).await?;
    let bytes = (after.log_bytes - before.log_bytes) / round.requests as f64;
    println!("The log writes {bytes:.0} bytes per update; a raw write has as many.\n");
    Ok(bytes.round() as usize)
}

/// Requests per second, p50 and p99 in microseconds, CPU microseconds per request.
#[expect(clippy::cast_precision_loss, reason = "figures for people")]
pub(crate) fn figures_of(round: &Round, cpu_seconds: f64) -> [f64; 4] {
    let requests = round.requests as f64;
    [
        requests / round.elapsed.as_secs_f64(),
        round.micros.value_at_quantile(0.5) as f64,
        round.micros.value_at_quantile(0.99) as f64,
        cpu_seconds * 1e6 / requests,
    ]
}
