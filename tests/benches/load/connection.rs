//! An HTTP connection that sends prepared bytes, and parses as little of an answer as it can.

use std::net::SocketAddr;

use anyhow::ensure;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const ANSWER_BYTES_MAX: usize = 4096;

pub(crate) struct Connection {
    stream: TcpStream,
    buffer: Vec<u8>,
    /// Whether an answer has said that the node closes the connection.
    pub(crate) is_closing: bool,
}

impl Connection {
    pub(crate) async fn open(address: SocketAddr) -> anyhow::Result<Self> {
        Ok(Self {
            stream: TcpStream::connect(address).await?,
            buffer: vec![0; ANSWER_BYTES_MAX],
            is_closing: false,
        })
    }

    /// Sends a request, and returns the status and the body of its answer.
    pub(crate) async fn ask(&mut self, request: &[u8]) -> anyhow::Result<(usize, &[u8])> {
        self.stream.write_all(request).await?;
        let mut filled = 0;
        let start = loop {
            ensure!(filled < ANSWER_BYTES_MAX, "the answer is too long");
            let read = self.stream.read(&mut self.buffer[filled..]).await?;
            ensure!(read > 0, "the node closed the connection");
            filled += read;
            if let Some(body) = complete_body(&self.buffer[..filled], &mut self.is_closing) {
                break filled - body.len();
            }
        };
        let status = number(&self.buffer["HTTP/1.1 ".len()..]);
        Ok((status, &self.buffer[start..filled]))
    }

    /// Waits for the node to close the connection. A client that closed first would keep its port for a minute.
    pub(crate) async fn closed(mut self) {
        let _ = self.stream.read_u8().await;
    }
}

/// Returns the body once all of it has arrived. Unlike iterators, slice patterns are fast without optimisation.
fn complete_body<'b>(mut rest: &'b [u8], is_closing: &mut bool) -> Option<&'b [u8]> {
    let mut length = None;
    loop {
        match rest {
            [] => return None,
            [b'\n', b'\r', b'\n', body @ ..] => {
                let is_complete = match length {
                    Some(length) => body.len() >= length,
                    None => body.ends_with(b"0\r\n\r\n"),
                };
                return is_complete.then_some(body);
            }
            [b'\n', line @ ..] => {
                if let Some(digits) = line.strip_prefix(b"content-length: ") {
                    length = Some(number(digits));
                }
                *is_closing |= line.starts_with(b"connection: close");
                rest = line;
            }
            [_, tail @ ..] => rest = tail,
        }
    }
}

/// Parses the digits at the start of `text`.
fn number(mut text: &[u8]) -> usize {
    let mut value = 0;
    while let [digit @ b'0'..=b'9', tail @ ..] = text {
        value = value * 10 + usize::from(*digit - b'0');
        text = tail;
    }
    value
}
