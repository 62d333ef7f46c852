//! The nodes of a dev cluster. Each is a task of this process, which can be stopped and started again.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use anyhow::{Context, anyhow};
use tidemark_protocol::node::Role;
use tidemark_server::config::Config;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The nodes of a dev cluster, with the primary at index 0. All async methods are cancel-safe.
#[derive(Default)]
pub(super) struct Nodes(Vec<Node>);

struct Node {
    role: Role,
    config: Config,
    stop: CancellationToken,
    task: Option<JoinHandle<anyhow::Result<()>>>,
}

impl Nodes {
    /// Starts a node with the next number.
    pub(super) fn add(&mut self, role: Role, config: Config, listener: TcpListener) {
        self.0.push(Node {
            role,
            config,
            stop: CancellationToken::new(),
            task: None,
        });
        self.start(self.0.len() - 1, listener);
    }

    pub(super) fn is_running(&self, number: usize) -> bool {
        self.0[number].task.is_some()
    }

    /// Starts a node that is not running.
    pub(super) fn start(&mut self, number: usize, listener: TcpListener) {
        let node = &mut self.0[number];
        node.stop = CancellationToken::new();
        let run = tidemark_server::run(node.role, node.config.clone(), listener, node.stop.clone());
        node.task = Some(tokio::spawn(run));
    }

    /// Stops a node, and waits until it has closed its files.
    pub(super) async fn stop(&mut self, number: usize) -> anyhow::Result<()> {
        let node = &mut self.0[number];
        node.stop.cancel();
        let Some(task) = &mut node.task else {
            return Ok(());
        };
        let ended = task.await;
        node.task = None;
        ended.context("a node broke")?
    }

    /// Stops the replicas first, so that the primary has nothing left to ship.
    pub(super) async fn stop_all(mut self) {
        for replica in &self.0[1..] {
            replica.stop.cancel();
        }
        for number in (0..self.0.len()).rev() {
            // A node that is stopped while it starts may report that as an error.
            let _ = self.stop(number).await;
        }
    }

    /// Waits until a node ends by itself, and returns why.
    pub(super) async fn wait_for_failure(&mut self) -> anyhow::Error {
        let ended = poll_fn(|context| {
            for node in &mut self.0 {
                if let Some(task) = &mut node.task
                    && let Poll::Ready(ended) = Pin::new(task).poll(context)
                {
                    node.task = None;
                    return Poll::Ready(ended);
                }
            }
            Poll::Pending
        });
        match ended.await.context("a node broke") {
            Ok(Ok(())) => anyhow!("a node has stopped by itself"),
            Ok(Err(error)) | Err(error) => error,
        }
    }
}
