//! Requests to a whole node over a socket: paths, query strings, headers and bodies, and whatever they lead to.
//!
//! The node lives as long as the process, and keeps its state: the last input alone may not reproduce a failure.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use tidemark_host::TempDir;
use tidemark_server::fuzzing;

use crate::engine::directory;

/// The request that creates the test database.
const CREATE: &[u8] = b"POST /client/v4/accounts/a/d1/database\n\n{\"name\":\"shop\"}";
/// The response timeout. It exceeds every request's deadline.
const PATIENCE: Duration = Duration::from_secs(15);
/// The most bytes of a response that are read.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// A node that runs.
struct Node {
    address: SocketAddr,
    _directory: TempDir,
}

static NODE: OnceLock<Node> = OnceLock::new();

/// The first line is method and target, then come headers, an empty line, and the body.
pub fn check(bytes: &[u8]) {
    let node = NODE.get_or_init(start);
    if let Some(status) = ask(node.address, bytes) {
        // 503 is a clean rejection: the node is busy or out of space, and the request had no effect.
        assert!(
            status < 500 || status == 503 || status == 504,
            "answered with {status}"
        );
    }
    if bytes.starts_with(b"DELETE") {
        let _ = ask(node.address, CREATE);
    }
}

fn start() -> Node {
    let directory = directory();
    let address = fuzzing::serve(&directory.path().join("node")).expect("a port of loopback");
    let begun = Instant::now();
    // The node listens immediately, but rejects requests until it is the leader.
    while begun.elapsed() < PATIENCE {
        if ask(address, CREATE) == Some(200) {
            return Node {
                address,
                _directory: directory,
            };
        }
    }
    panic!("the node does not serve");
}

/// Sends the input as a request. Returns the response's status, if there is a response.
fn ask(address: SocketAddr, bytes: &[u8]) -> Option<u16> {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let first = parts.next()?;
    let mut rest = parts.next().unwrap_or_default();
    let mut request = first.to_vec();
    request.extend_from_slice(b" HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n");
    loop {
        let mut parts = rest.splitn(2, |byte| *byte == b'\n');
        let line = parts.next().unwrap_or_default();
        let Some(behind) = parts.next() else {
            break;
        };
        rest = behind;
        if line.is_empty() {
            break;
        }
        request.extend_from_slice(line);
        request.extend_from_slice(b"\r\n");
    }
    // Bound the request's run time. The input cannot override this, because a duplicate header is rejected.
    request.extend_from_slice(b"tidemark-deadline: 300ms\r\n");
    request.extend_from_slice(format!("content-length: {}\r\n\r\n", rest.len()).as_bytes());
    request.extend_from_slice(rest);

    let mut stream = TcpStream::connect(address).expect("the node listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    // The write may fail, because the node can reject a request before reading all of it.
    let _ = stream.write_all(&request);
    let mut answer = Vec::new();
    let read = stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer);
    if let Err(error) = read {
        assert!(
            error.kind() == std::io::ErrorKind::ConnectionReset,
            "no answer in {PATIENCE:?}: {error}"
        );
    }
    let status = answer.strip_prefix(b"HTTP/1.1 ")?.get(..3)?;
    str::from_utf8(status).ok()?.parse().ok()
}
