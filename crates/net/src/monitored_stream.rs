//! A TCP connection that fails within seconds once its packets no longer arrive.
//!
//! The kernel judges by the acknowledgements of the other machine's kernel, so a slow or stalled process does not count as dead.
//!
//! - Keepalive probes cover a connection that is idle or waits for an answer. They also keep a NAT from forgetting it.
//! - No probes are sent while data is unacknowledged. Linux's `TCP_USER_TIMEOUT` covers that time. But it also ends a connection whose
//!   peer merely stops reading, so it is set only while the unanswered bytes fit into the peer's receive buffer.
//!
//! Whatever the peer sends counts as an answer to all earlier bytes. On a WebSocket that may be wrong, so a peer whose receive buffer
//! stays full for [`SILENCE_MAX`] may lose the connection. That loses no data: Raft sends its appends again, and a replica or a
//! relay of live queries reconnects.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A connection is dead when this many probes in a row are lost.
const PROBES_MAX: u32 = 4;
/// How long the peer's kernel may leave a probe or data unacknowledged.
pub const SILENCE_MAX: Duration = PROBE_INTERVAL.saturating_mul(PROBES_MAX + 1);
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(PROBE_INTERVAL)
    .with_interval(PROBE_INTERVAL)
    .with_retries(PROBES_MAX);
/// Gives a connection up after two minutes.
const PATIENT_KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(10))
    .with_retries(9);
/// A kernel accepts this much for a process that does not read. It is half of Linux's initial receive window.
pub const BUFFERED_BYTES: usize = 32 << 10;

/// A connection whose reads and writes fail with [`io::ErrorKind::TimedOut`] once it is dead.
pub(crate) struct MonitoredStream {
    stream: TcpStream,
    is_patient: bool,
    /// The bytes that were written since the peer last sent something.
    unanswered_bytes: usize,
    /// Whether the last write found the send buffer full.
    is_blocked: bool,
    has_user_timeout: bool,
}

impl MonitoredStream {
    /// A patient connection gets the slow keepalive and no user timeout.
    pub(crate) fn new(stream: TcpStream, is_patient: bool) -> io::Result<Self> {
        let keepalive = if is_patient {
            PATIENT_KEEPALIVE
        } else {
            KEEPALIVE
        };
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        Ok(Self {
            stream,
            is_patient,
            unanswered_bytes: 0,
            is_blocked: false,
            has_user_timeout: false,
        })
    }

    /// Counts a write, sets or clears the user timeout, and returns the write's result.
    fn record_write(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        self.is_blocked = written.is_pending();
        if let Poll::Ready(Ok(bytes)) = written {
            self.unanswered_bytes = self.unanswered_bytes.saturating_add(bytes);
        }
        let fits = !self.is_patient && !self.is_blocked && self.unanswered_bytes <= BUFFERED_BYTES;
        if fits != self.has_user_timeout {
            self.has_user_timeout = fits;
            set_user_timeout(&self.stream, fits.then_some(SILENCE_MAX));
        }
        written
    }
}

#[cfg(target_os = "linux")]
fn set_user_timeout(stream: &TcpStream, timeout: Option<Duration>) {
    // Some sandboxes lack the option. The connection works without it.
    let _ = SockRef::from(stream).set_tcp_user_timeout(timeout);
}

#[cfg(not(target_os = "linux"))]
fn set_user_timeout(_: &TcpStream, _: Option<Duration>) {}

impl AsyncRead for MonitoredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        if !self.is_blocked {
            self.unanswered_bytes = 0;
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for MonitoredStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.record_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.record_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use socket2::SockFilter;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::{sleep, timeout};

    use super::*;

    /// Returns both ends of a connection that has carried one large request and its answer.
    async fn used_connection(is_patient: bool) -> io::Result<(MonitoredStream, TcpStream)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let stream = TcpStream::connect(listener.local_addr()?).await?;
        let mut near = MonitoredStream::new(stream, is_patient)?;
        let (mut far, _) = listener.accept().await?;
        let (sent, mut received) = (vec![1; 2 * BUFFERED_BYTES], vec![0; 2 * BUFFERED_BYTES]);
        tokio::try_join!(near.write_all(&sent), far.read_exact(&mut received))?;
        far.write_u8(1).await?;
        near.read_u8().await?;
        Ok((near, far))
    }

    #[tokio::test]
    async fn connection_that_loses_all_packets_fails_whether_idle_or_sending() -> io::Result<()> {
        async fn check(request: &[u8]) -> io::Result<()> {
            let (mut near, far) = used_connection(false).await?;
            // The BPF instruction `ret #0` drops each packet.
            SockRef::from(&far).attach_filter(&[SockFilter::new(6, 0, 0, 0)])?;
            near.write_all(request).await?;
            let read = timeout(10 * SILENCE_MAX, near.read_u8()).await?;
            assert_eq!(read.map_err(|it| it.kind()), Err(io::ErrorKind::TimedOut));
            Ok(())
        }
        tokio::try_join!(check(b""), check(b"request")).map(drop)
    }

    #[tokio::test]
    async fn patient_connection_survives_an_outage() -> io::Result<()> {
        let (mut near, mut far) = used_connection(true).await?;
        near.write_u8(0).await?;
        SockRef::from(&far).attach_filter(&[SockFilter::new(6, 0, 0, 0)])?;
        sleep(SILENCE_MAX + 2 * PROBE_INTERVAL).await;
        SockRef::from(&far).detach_filter()?;
        far.write_u8(7).await?;
        assert_eq!(near.read_u8().await?, 7);
        Ok(())
    }

    #[tokio::test]
    async fn peer_that_reads_late_keeps_its_connection() -> io::Result<()> {
        async fn check(bytes: usize) -> io::Result<()> {
            let (mut near, mut far) = used_connection(false).await?;
            let ask = async {
                near.write_u8(0).await?;
                near.write_all(&vec![0; bytes]).await?;
                near.read_u8().await
            };
            let answer = async {
                sleep(SILENCE_MAX + 2 * PROBE_INTERVAL).await;
                far.read_exact(&mut vec![0; 1 + bytes]).await?;
                far.write_u8(7).await
            };
            assert_eq!(tokio::try_join!(ask, answer)?.0, 7);
            Ok(())
        }
        tokio::try_join!(check(BUFFERED_BYTES - 1), check(16 << 20)).map(drop)
    }
}
