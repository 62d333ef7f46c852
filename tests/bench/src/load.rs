//! A closed-loop load generator: each connection sends its next request when the last was answered.
//!
//! Requests are bytes made beforehand and answers are only read as far as HTTP needs, so that the
//! generator costs little beside the server on the same cores.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tidemark_host::{Address, Connector, Io, TcpConnector};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

/// Makes the bytes of the n-th request of a connection.
pub(crate) type Request = Arc<dyn Fn(u64) -> Vec<u8> + Send + Sync>;

/// The results of one round.
pub(crate) struct Round {
    pub(crate) requests: u64,
    pub(crate) elapsed: Duration,
    pub(crate) micros: Histogram<u64>,
}

/// Loads `address` over `connections` for `duration`. Any answer but 200 and 304 is an error.
pub(crate) async fn run(
    address: SocketAddr,
    connections: u64,
    duration: Duration,
    request: Request,
) -> anyhow::Result<Round> {
    let address = Address {
        tls: false,
        host: address.ip().to_string(),
        port: address.port(),
    };
    run_by(
        Arc::new(TcpConnector),
        address,
        connections,
        duration,
        request,
    )
    .await
}

/// Like `run`, but connects through `connector`.
pub(crate) async fn run_by(
    connector: Arc<dyn Connector>,
    address: Address,
    connections: u64,
    duration: Duration,
    request: Request,
) -> anyhow::Result<Round> {
    let client = |_| Http {
        connector: Arc::clone(&connector),
        address: address.clone(),
        request: request.clone(),
        stream: None,
        buffer: vec![0; 256 << 10],
    };
    repeat((0..connections).map(client), duration).await
}

/// A client that repeats one operation.
pub(crate) trait Client: Send + 'static {
    /// Performs the operation once, and waits for the response.
    fn once(&mut self, number: u64) -> impl Future<Output = anyhow::Result<()>> + Send;
}

/// Runs all clients concurrently for `duration`.
pub(crate) async fn repeat<C: Client>(
    clients: impl Iterator<Item = C>,
    duration: Duration,
) -> anyhow::Result<Round> {
    let start = Instant::now();
    let until = start + duration;
    let tasks: Vec<_> = (0..)
        .zip(clients)
        .map(|(client, mut work): (u64, C)| {
            tokio::spawn(async move {
                let mut micros = Histogram::new(3)?;
                let mut number = client << 32;
                while Instant::now() < until {
                    let begun = Instant::now();
                    work.once(number).await?;
                    number += 1;
                    micros.record(u64::try_from(begun.elapsed().as_micros())?.max(1))?;
                }
                anyhow::Ok(micros)
            })
        })
        .collect();
    let mut micros = Histogram::<u64>::new(3)?;
    for task in tasks {
        micros.add(task.await??)?;
    }
    Ok(Round {
        requests: micros.len(),
        elapsed: start.elapsed(),
        micros,
    })
}

/// A keep-alive connection, opened by the first request.
struct Http {
    connector: Arc<dyn Connector>,
    address: Address,
    request: Request,
    stream: Option<Box<dyn Io>>,
    buffer: Vec<u8>,
}

impl Client for Http {
    async fn once(&mut self, number: u64) -> anyhow::Result<()> {
        if self.stream.is_none() {
            self.stream = Some(self.connector.connect(&self.address).await?);
        }
        let stream = self.stream.as_mut().expect("it was made");
        stream.write_all(&(self.request)(number)).await?;
        stream.flush().await?;
        read_answer(stream, &mut self.buffer).await
    }
}

pub(crate) async fn read_answer(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut [u8],
) -> anyhow::Result<()> {
    let mut filled = 0;
    loop {
        let read = stream.read(&mut buffer[filled..]).await?;
        anyhow::ensure!(read > 0, "the server closed the connection");
        filled += read;
        let mut headers = [httparse::EMPTY_HEADER; 32];
        let mut answer = httparse::Response::new(&mut headers);
        let httparse::Status::Complete(body) = answer.parse(&buffer[..filled])? else {
            continue;
        };
        let status = answer.code.unwrap_or(0);
        if status == 304 {
            return Ok(());
        }
        let length = answer
            .headers
            .iter()
            .find(|header| header.name.eq_ignore_ascii_case("content-length"))
            .and_then(|header| {
                std::str::from_utf8(header.value)
                    .ok()?
                    .parse::<usize>()
                    .ok()
            });
        match length {
            Some(length) if filled < body + length => continue,
            Some(_) => {}
            // Chunked: ends with an empty chunk.
            None if !buffer[..filled].ends_with(b"0\r\n\r\n") => continue,
            None => {}
        }
        let text = String::from_utf8_lossy(&buffer[body..filled.min(body + 300)]);
        anyhow::ensure!(status == 200, "status {status}: {text}");
        return Ok(());
    }
}

/// The bytes of a POST with a JSON body.
pub(crate) fn post(path: &str, headers: &str, body: &str) -> Vec<u8> {
    format!(
        "POST {path} HTTP/1.1\r\nhost: bench\r\ncontent-type: application/json\r\n{headers}content-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}
