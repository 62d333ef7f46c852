//! Runs a node on a real machine, from its configuration until it stops.
//!
//! 1. The caller binds the listener first, so that a port in use is found before any file is touched.
//! 2. The [`DataDirectory`] is locked. Certificates and secrets are read, and read again whenever they change.
//! 3. If the node has a data key, the files that are still plaintext are encrypted.
//! 4. The [`Server`] recovers from its files, and then serves.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use anyhow::Context;
use tidemark_host::budget::Budget;
use tidemark_host::{ConsensusThreads, Environment, SystemClock, SystemRandom, ThreadPool};
use tidemark_net::{TlsConnector, TlsListener};
use tidemark_protocol::node::Role;
use tokio::net::{TcpListener, TcpSocket};
use tokio_util::sync::CancellationToken;

use crate::config::{Config, NodeCertificates};
use crate::data_directory::DataDirectory;
use crate::secrets::Secrets;
use crate::server::{Server, Setup};
use crate::tls::Tls;
use crate::{file_handles, memory_limit, node_keys};

/// Binds a listener. The error names the address.
pub async fn bind(address: SocketAddr) -> anyhow::Result<TcpListener> {
    // Tokio's default backlog of 128 overflows in a burst of connections. A dropped connection is retried only after a second, by
    // which time a Raft heartbeat or a forwarded write has timed out.
    const BACKLOG: u32 = 4096;

    let listen = || {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    listen().with_context(|| format!("listen on {address}"))
}

/// Runs a node until `stop` is cancelled or the node fails.
pub async fn run(
    role: Role,
    config: Config,
    listener: TcpListener,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let directory = DataDirectory::open(role, &config)?;
    run_in(directory, config, listener, stop).await
}

/// Like [`run`], in a data directory that is open already.
pub fn run_in(
    directory: DataDirectory,
    config: Config,
    listener: TcpListener,
    stop: CancellationToken,
) -> Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>> {
    Box::pin(async move {
        let tls = Tls::open(&config).await?;
        let secrets = Secrets::open(&config)?;
        node_keys::warn_if_public(&config);
        if let Some(encryption) = directory.encryption.clone() {
            let (stop, own) = (stop.clone(), directory.identity().incarnation);
            let complete = move || encryption.encrypt_remaining(own, || !stop.is_cancelled());
            if !tokio::task::spawn_blocking(complete).await?? {
                return Ok(());
            }
        }
        let limit = tidemark_host::os::memory_limit();
        let memory = memory_limit::for_node(limit, config.memory_bytes);
        let memory = usize::try_from(memory).unwrap_or(usize::MAX);
        let handles = file_handles::raise_limit() / config.nodes_in_process;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let disk = directory.path().space().context("measure the disk")?;
        let closed = memory_limit::of_closed_databases(directory.path());
        let machine = memory_limit::sizes(memory, closed, handles, cores).on_disk(disk);
        let budget = Budget::new(config.sizes(machine));
        memory_limit::apply(&budget, limit, config.memory_bytes);
        let is_voter = directory.identity().role == Role::Primary;
        let consensus = is_voter.then(ConsensusThreads::start).transpose();
        let consensus = consensus.context("start the threads for consensus")?;
        let consensus_runtime = consensus.as_ref().map(ConsensusThreads::runtime);
        let setup = Setup {
            config: &config,
            identity: directory.identity(),
            secrets: &secrets,
            address: listener.local_addr()?,
            environment: Environment {
                budget: Arc::clone(&budget),
                threads: Arc::new(ThreadPool::new(budget.sql_threads.clone())),
                consensus_runtime: consensus_runtime.unwrap_or_default(),
                clock: Arc::new(SystemClock),
                random: Arc::new(SystemRandom),
                connector: Arc::new(
                    TlsConnector::new(tls.trust.clone(), tls.certificate.as_ref())
                        .given(&config.given_urls())
                        .within(&budget),
                ),
                disk: Arc::clone(directory.path().disk()),
            },
            is_simulated: false,
        };
        tracing::info!(
            node = %setup.identity.node,
            role = ?setup.identity.role,
            region = %config.region,
            data = %config.data.display(),
            "starting"
        );
        directory.wait_for_space_until(stop.clone());
        let follow_keys = async {
            match &directory.encryption {
                Some(encryption) => {
                    encryption
                        .watch_key_file(config.data_key_file.as_deref())
                        .await
                }
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            never = follow_keys => match never {},
            ended = serve(setup, &directory, &tls, listener, stop) => ended,
            never = memory_limit::follow(&budget, limit, config.memory_bytes) => match never {},
            never = tls.reload_on_change() => match never {},
            never = secrets.reload_on_change() => match never {},
        }
    })
}

async fn serve(
    setup: Setup<'_>,
    directory: &DataDirectory,
    tls: &Tls,
    listener: TcpListener,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let (config, address) = (setup.config, setup.address);
    let server = Server::start(setup).await?;
    if let Err(error) = directory.write_address(address) {
        server.stop().await;
        return Err(error.into());
    }
    tracing::info!(%address, tls = tls.certificate.is_some(), "serving");
    let Some(certificate) = &tls.certificate else {
        return server.serve(listener, stop).await;
    };
    let required = config.node_certificates == NodeCertificates::Required;
    let authorities = required.then(|| tls.trust.clone());
    let listener = TlsListener::new(listener, certificate, config.plain_http.into(), authorities);
    server.serve(listener, stop).await
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach sockets directly.
    #![allow(clippy::unwrap_used)]

    use std::net::{Ipv4Addr, TcpStream};
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn burst_of_connections_waits_for_a_busy_node_instead_of_being_dropped() {
        let listener = bind((Ipv4Addr::LOCALHOST, 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let connect = |_| TcpStream::connect_timeout(&address, Duration::from_secs(10));
        let connected = (0..300).map(connect).take_while(Result::is_ok);
        assert_eq!(connected.count(), 300);
    }
}
