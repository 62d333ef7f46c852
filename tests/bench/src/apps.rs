//! What end users cost a node: named reads, sockets whose tokens renew, and one abusive user.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures_util::{SinkExt, StreamExt, TryStreamExt, stream};
use serde_json::json;
use tidemark_client::Client;
use tidemark_tests::{Cluster, Issuer, Node};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at, sleep, timeout};
use tokio_tungstenite::connect_async_with_config;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use crate::http::figures_of;
use crate::load::{self, Request, post, read_answer};
use crate::median::median;
use crate::rate;
use crate::server::{cpu_seconds, node_program};
use crate::table::Table;

const USERS: u64 = 1000;
const ROWS: u64 = 100_000;
const RENEWAL: Duration = Duration::from_secs(60);
const STATEMENTS: &str = "
-- name: note(id integer)
SELECT id, body FROM notes WHERE id = :id AND owner = $sub;
-- name: search(word text)
SELECT count(*) FROM notes WHERE instr(body, :word) OR body = $sub;
-- name: edit(body text)
UPDATE notes SET body = :body WHERE id = 1 AND $sub <> '';";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Seconds per round.
    #[arg(long, default_value = "3")]
    seconds: u64,
    /// Rounds per line; medians are printed.
    #[arg(long, default_value = "7")]
    rounds: usize,
    /// Sockets, each with a user and a live query of its own. This program and the node need a file handle for each.
    #[arg(long, default_value = "20000")]
    sockets: u32,
    /// Only lines whose name contains this.
    #[arg(long, default_value = "")]
    only: String,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let open = format!("database = 'bench'\n{}", Issuer::NO_LIMITS);
    let issuer = Arc::new(Issuer::new(&[
        ("open", &open),
        ("notes", "database = 'bench'"),
    ]));
    let [apps, owner] = issuer.flags();
    let cluster = Cluster::with_flags(&node_program()?, &[], &[&apps, &owner]).await;
    let node = &cluster.primary;
    let client = Client::builder(node.url())
        .token(owner.trim_start_matches("--token="))
        .build()?;
    client.create_database("bench").await?;
    let fill = format!(
        "CREATE TABLE notes(id INTEGER PRIMARY KEY, owner TEXT NOT NULL, body TEXT NOT NULL);
         WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})
         INSERT INTO notes SELECT i, 'user' || (i % {USERS}), hex(randomblob(20)) FROM n; {}",
        Issuer::view_of(STATEMENTS)
    );
    client.database("bench").exec(fill).await?;

    let mut table = Table::begin("what | figures");
    let is_wanted = |name: &str| name.contains(&args.only);
    for (name, rows) in [
        ("reads of 1,000 rows, from the cache", USERS),
        ("reads of 100,000 rows", ROWS),
    ] {
        if is_wanted(name) {
            table.line(name, reads(node, &issuer, rows, &args)).await;
        }
    }
    let of_abuser = header(&issuer, USERS);
    let abuses: [(_, Request); 3] = [
        (
            "abuse by point reads",
            named_reads(&issuer, "notes", 1, ROWS),
        ),
        ("abuse by scans", {
            let headers = of_abuser.clone();
            Arc::new(move |n| {
                get(
                    &format!(
                        "apps/notes/call/search?args=%7B%22word%22:%22{}%22%7D",
                        n ^ fastrand::u64(..)
                    ),
                    &headers,
                )
            })
        }),
        (
            "abuse by writes",
            Arc::new(move |n| {
                post(
                    "/tidemark/v1/apps/notes/call/edit",
                    &of_abuser,
                    &format!(r#"{{"body":"{n}"}}"#),
                )
            }),
        ),
    ];
    for (name, abuse) in abuses.into_iter().filter(|it| is_wanted(it.0)) {
        table.line(name, beside(node, &issuer, abuse, &args)).await;
    }
    if is_wanted("sockets") {
        table
            .line("sockets", renewals(node, &issuer, args.sockets))
            .await;
    }
    table.end()
}

fn header(issuer: &Issuer, user: u64) -> String {
    format!(
        "authorization: Bearer {}\r\n",
        issuer.sign(&json!({ "sub": format!("user{user}") }))
    )
}

fn get(path: &str, headers: &str) -> Vec<u8> {
    format!("GET /tidemark/v1/{path} HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n").into_bytes()
}

fn scattered(number: u64, rows: u64) -> u64 {
    (number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 20) % rows
}

/// Returns reads of one of the first `rows` notes, by one of the first `users`.
fn named_reads(issuer: &Issuer, app: &'static str, users: u64, rows: u64) -> Request {
    let headers = Vec::from_iter((0..users).map(|user| header(issuer, user)));
    Arc::new(move |number| {
        let id = scattered(number, rows);
        get(
            &format!("apps/{app}/call/note?args=%7B%22id%22:{id}%7D"),
            &headers[usize::try_from(id % users).unwrap()],
        )
    })
}

/// Compares a named read with the same SQL in a plain GET.
async fn reads(node: &Node, issuer: &Issuer, rows: u64, args: &Args) -> anyhow::Result<String> {
    let plain: Request = Arc::new(move |number| {
        let (id, (name, value)) = (scattered(number, rows), Issuer::OWNER);
        let sql = "SELECT+id,body+FROM+notes+WHERE+id=?+AND+owner=?";
        let path = format!(
            "databases/bench/query?values=exact&sql={sql}&params=%5B{id},%22user{}%22%5D",
            id % USERS
        );
        get(&path, &format!("{name}: {value}\r\n"))
    });
    let round = async |request: &Request| {
        let before = cpu_seconds(node.pid())?;
        let round = load::run(
            node.address(),
            64,
            Duration::from_secs(args.seconds),
            request.clone(),
        )
        .await?;
        anyhow::Ok(figures_of(&round, cpu_seconds(node.pid())? - before))
    };
    let (named, mut rounds) = (named_reads(issuer, "open", USERS, rows), Vec::new());
    for _ in 0..args.rounds {
        let ([plain_rate, .., plain_cpu], [rate, .., cpu]) =
            (round(&plain).await?, round(&named).await?);
        rounds.push([rate, rate / plain_rate, cpu, plain_cpu]);
    }
    let [rate, ratio, cpu, plain_cpu] = [0, 1, 2, 3].map(|figure| median(&rounds, figure));
    Ok(format!(
        "{rate:.0} a second, {ratio:.2} of a plain GET's rate; {cpu:.1} us of CPU beside {plain_cpu:.1}"
    ))
}

/// Compares the p99 of 1,000 reads a second by many users, alone and beside 64 connections of one user.
async fn beside(
    node: &Node,
    issuer: &Issuer,
    abuse: Request,
    args: &Args,
) -> anyhow::Result<String> {
    let others = named_reads(issuer, "open", USERS, ROWS);
    let p99 = async || {
        let round = rate::run(
            node.address(),
            16,
            1000,
            Duration::from_secs(args.seconds),
            others.clone(),
        )
        .await?;
        anyhow::Ok(round.micros.value_at_quantile(0.99) as f64)
    };
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        let alone = p99().await?;
        // A thread of its own, so that the others' answers do not queue behind the abuser's in this program.
        let (address, abuse, time) = (
            node.address(),
            abuse.clone(),
            Duration::from_secs(args.seconds),
        );
        let abuser = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            runtime.block_on(saturate(address, abuse, time))
        });
        let beside = p99().await?;
        rounds.push([
            alone,
            beside,
            beside / alone,
            abuser.await?? / time.as_secs_f64(),
        ]);
    }
    let [alone, beside, ratio, rate] = [0, 1, 2, 3].map(|figure| median(&rounds, figure));
    Ok(format!(
        "others' p99 {beside:.0} us beside {alone:.0} alone, {ratio:.1} times; the abuser sent {rate:.0} a second"
    ))
}

/// Sends each request as soon as the last was answered or refused. Returns their number.
async fn saturate(address: SocketAddr, request: Request, time: Duration) -> anyhow::Result<f64> {
    let count = std::cell::Cell::new(0.0);
    let connection = async |first: u64| -> anyhow::Result<()> {
        let (mut stream, mut buffer) = (TcpStream::connect(address).await?, vec![0; 4096]);
        for number in first << 32.. {
            stream.write_all(&request(number)).await?;
            let is_limit =
                |text: String| text.starts_with("status 429") || text.starts_with("status 408");
            match read_answer(&mut stream, &mut buffer).await {
                Err(error) if !is_limit(error.to_string()) => return Err(error),
                Ok(()) | Err(_) => count.set(count.get() + 1.0),
            }
        }
        Ok(())
    };
    let all = futures_util::future::try_join_all((0..64).map(&connection));
    timeout(time, all).await.unwrap_or(Ok(Vec::new()))?;
    Ok(count.get())
}

/// Measures the node's processor time for one minute, in which each socket gets a new token.
async fn renewals(node: &Node, issuer: &Arc<Issuer>, count: u32) -> anyhow::Result<String> {
    let url = format!("ws://{}/tidemark/v1/apps/notes/live", node.address());
    let config = WebSocketConfig::default().read_buffer_size(4096);
    let message = |issuer: &Issuer, kind: &str, user: u32| {
        let token = issuer.sign(&json!({ "sub": format!("user{user}"), "jti": fastrand::u64(..) }));
        json!({ "type": kind, "token": token }).to_string()
    };
    let open = async |user: u32| {
        let (mut socket, _) = connect_async_with_config(&url, Some(config), true).await?;
        socket.feed(message(issuer, "hello", user).into()).await?;
        let watch = json!({ "type": "watch", "id": 1, "name": "note", "args": { "id": user } });
        socket.send(watch.to_string().into()).await?;
        let first = socket.next().await.context("the socket has closed")??;
        ensure!(first.to_text()?.contains(r#""rows""#), "{first}");
        anyhow::Ok((user, socket))
    };
    let sockets: Vec<_> = stream::iter(0..count)
        .map(&open)
        .buffer_unordered(64)
        .try_collect()
        .await?;
    let (start, before, mut tasks) = (Instant::now(), cpu_seconds(node.pid())?, JoinSet::new());
    for (user, mut socket) in sockets {
        let (issuer, mut due) = (
            Arc::clone(issuer),
            interval_at(start + RENEWAL * user / count, RENEWAL),
        );
        tasks.spawn(async move {
            loop {
                tokio::select! {
                    _ = due.tick() => socket.send(message(&issuer, "token", user).into()).await?,
                    got = socket.next() => match got.context("the socket has closed")?? {
                        it if it.is_close() || it.to_text()?.contains(r#""error""#) => bail!("{it}"),
                        _ => {}
                    },
                }
            }
        });
    }
    tokio::select! {
        () = sleep(RENEWAL) => {}
        Some(ended) = tasks.join_next() => return ended?,
    }
    let share = (cpu_seconds(node.pid())? - before) / start.elapsed().as_secs_f64();
    Ok(format!(
        "{count} that renew each minute take {share:.3} of a core"
    ))
}
