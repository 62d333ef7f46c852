//! Moves a connection to the consensus runtime while it carries another voter's votes and probes.
//!
//! It moves only after such a request has succeeded, which takes the cluster secret. It moves back before any other request runs,
//! because a proxy may send clients' requests on the same connection.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Poll;

use futures_util::future::BoxFuture;
use tidemark_host::ConsensusRuntime;
use tidemark_host::eager::eager;

type Connection = BoxFuture<'static, ()>;

/// Whether one connection belongs on the consensus runtime. Clones share the answer.
#[derive(Clone, Default)]
pub(super) struct VoterConnection(Arc<AtomicBool>);

impl VoterConnection {
    /// Drives the connection to its end, on the runtime where it belongs at each moment.
    pub(super) async fn drive(self, mut connection: Connection, consensus: ConsensusRuntime) {
        while let Some(moved) = eager(self.clone().drive_while(false, connection)).await
            && let Some(Some(back)) = consensus.run(self.clone().drive_while(true, moved)).await
        {
            connection = back;
        }
    }

    /// Serves the connection's later requests on the consensus runtime.
    pub(super) fn move_to_consensus(&self) {
        self.0.store(true, Relaxed);
    }

    /// Returns once the connection runs on the clients' runtime.
    pub(super) async fn move_to_clients(&self) {
        self.0.store(false, Relaxed);
        // No waker is needed, because `drive` polls the connection after each move.
        let has_moved = |_: &mut std::task::Context<'_>| match ConsensusRuntime::is_current() {
            true => Poll::Pending,
            false => Poll::Ready(()),
        };
        poll_fn(has_moved).await;
    }

    /// Returns the connection when it has to move, or `None` when it has ended.
    async fn drive_while(self, is_voter: bool, mut connection: Connection) -> Option<Connection> {
        let must_move = poll_fn(|context| match connection.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(false),
            Poll::Pending if self.0.load(Relaxed) == is_voter => Poll::Pending,
            Poll::Pending => Poll::Ready(true),
        });
        must_move.await.then_some(connection)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, clippy::unwrap_used)]

    use std::io::{Read, Write};
    use std::time::Duration;

    use tidemark_host::ConsensusThreads;
    use tidemark_net::Listen;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn voter_is_answered_while_the_clients_runtime_is_blocked() {
        let threads = ConsensusThreads::start().unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        peer.set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        let mut stream = Listen::accept(&listener).await.unwrap();
        let voter = VoterConnection::default();
        let own = voter.clone();
        let connection = Box::pin(async move {
            own.move_to_consensus();
            let request = stream.read_u8().await.unwrap();
            stream.write_u8(request + 1).await.unwrap();
            own.move_to_clients().await;
            assert!(!ConsensusRuntime::is_current());
            assert_eq!(stream.read_u8().await.unwrap(), 3);
        });
        let mut driven = Box::pin(voter.drive(connection, threads.runtime()));
        assert!(futures_util::FutureExt::now_or_never(&mut driven).is_none());

        // These calls block the only thread of the runtime that has accepted the connection.
        let mut answer = [0];
        peer.write_all(&[1]).unwrap();
        peer.read_exact(&mut answer).unwrap();
        assert_eq!(answer, [2]);
        peer.write_all(&[3]).unwrap();
        driven.await;
    }
}
