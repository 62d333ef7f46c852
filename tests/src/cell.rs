//! Several voters, and replicas that follow their leader.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use tempfile::TempDir;
use tidemark_client::{Client, ClientBuilder};
use tidemark_deploy::{Link, Relay};

use crate::authority::Authority;
use crate::changing_cell::cell_command;
use crate::cluster::{CLUSTER_SECRET, PRIMARY_REGION};
use crate::links::Links;
use crate::node::Node;
use crate::{agreement, wait};

/// The timeout of a status request to one node.
const STATUS_WAIT: Duration = Duration::from_secs(1);

/// The numbers of voters and replicas, and how they are connected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Layout {
    /// Voters: 1, 3 or 5.
    pub voters: usize,
    /// Replicas.
    pub replicas: usize,
    /// Whether voters and replicas reach the voters through relays (TCP proxies) that a test can cut.
    pub relays: bool,
}

impl Default for Layout {
    fn default() -> Self {
        Self {
            voters: 3,
            replicas: 1,
            relays: false,
        }
    }
}

/// A cell, and replicas of it.
#[derive(Debug)]
pub struct Cell {
    /// The voters. The first has id 1.
    pub voters: Vec<Node>,
    /// The replicas.
    pub replicas: Vec<Node>,
    /// The links between voters, if the [`Layout`] has relays.
    pub links: Links,
    /// The indexes of removed voters. Their processes have ended.
    gone: BTreeSet<usize>,
    /// A relay in front of each voter, if the cell was started [with them](Cell::behind_fronts). Replicas and forwarded requests go
    /// through it. Test clients connect directly.
    pub fronts: Vec<Relay>,
    program: PathBuf,
    // Declared last, so that the directory is removed after the processes are killed.
    directory: TempDir,
}

impl Cell {
    /// Starts three voters and a replica, and waits until they are ready.
    pub async fn start(program: &str) -> Self {
        Self::of(program, Layout::default()).await
    }

    /// Starts the nodes of `layout`, and waits until all are ready.
    pub async fn of(program: &str, layout: Layout) -> Self {
        Self::with_flags(program, layout, &[]).await
    }

    /// Starts the nodes of `layout`, with these flags on each command line.
    pub async fn with_flags(program: &str, layout: Layout, words: &[&str]) -> Self {
        Self::begin(program, layout, false, None, words).await
    }

    /// Like [`Cell::of`], with TLS everywhere.
    pub async fn encrypted(program: &str, layout: Layout, authority: &Authority) -> Self {
        Self::begin(program, layout, false, Some(authority), &[]).await
    }

    /// Like [`Cell::of`], with a relay in front of each voter.
    pub async fn behind_fronts(program: &str, layout: Layout) -> Self {
        Self::begin(program, layout, true, None, &[]).await
    }

    async fn begin(
        program: &str,
        layout: Layout,
        behind_fronts: bool,
        authority: Option<&Authority>,
        words: &[&str],
    ) -> Self {
        let directory = tempfile::Builder::new()
            .prefix("tidemark-test-")
            .tempdir()
            .expect("make a temporary directory");
        let program = Path::new(program);
        let home = |name: &str| directory.path().join(name);
        let mut voters: Vec<Node> = (1..=layout.voters)
            .map(|id| {
                let name = format!("voter {id}");
                Node::new(&name, program, &home(&format!("voter-{id}")), Vec::new())
            })
            .collect();
        if let Some(authority) = authority {
            for voter in &mut voters {
                voter.encrypt(authority.roots());
            }
        }
        let addresses: Vec<_> = voters.iter().map(Node::address).collect();
        let mut links = if layout.relays {
            Links::between(&addresses).await
        } else {
            Links::default()
        };
        let fronts = if behind_fronts {
            fronts_before(&addresses).await
        } else {
            Vec::new()
        };
        let urls: Vec<_> = if behind_fronts {
            let addresses = fronts.iter().map(Relay::address);
            addresses
                .map(|address| format!("http://{address}"))
                .collect()
        } else {
            voters.iter().map(Node::url).collect()
        };
        let list: Vec<_> = (0..)
            .zip(&urls)
            .map(|(at, url)| format!("{}={url}", Self::voter_id(at)))
            .collect();
        let mut common = ["--cluster-secret", CLUSTER_SECRET]
            .map(str::to_owned)
            .to_vec();
        common.extend(words.iter().map(|word| (*word).to_owned()));
        common.extend(authority.into_iter().flat_map(Authority::words));
        for (at, voter) in voters.iter_mut().enumerate() {
            let id = Self::voter_id(at);
            let line = ["primary", "--region", PRIMARY_REGION, "--node-id", &id];
            let mut words: Vec<_> = line.map(str::to_owned).into();
            words.extend(common.clone());
            if layout.voters > 1 {
                words.extend(["--voter".to_owned(), list.join(",")]);
            }
            for (other, url) in links.from(at) {
                words.extend([
                    "--via".to_owned(),
                    format!("{}={url}", Self::voter_id(other)),
                ]);
            }
            voter.set_arguments(words);
        }
        let mut replicas = Vec::new();
        for number in 1..=layout.replicas {
            let upstreams = if layout.relays {
                links.of_replica(number - 1, &addresses).await
            } else {
                urls.clone()
            };
            let line = ["replica", "--region", "WEUR", "--upstream"];
            let mut words: Vec<_> = line.map(str::to_owned).into();
            words.push(upstreams.join(","));
            if layout.relays {
                // Use the same relays when one voter redirects the replica to another.
                let links = (0..).zip(&upstreams);
                let links = links.map(|(at, url)| format!("{}={url}", Self::voter_id(at)));
                words.extend(["--via".to_owned(), links.collect::<Vec<_>>().join(",")]);
            }
            words.extend(common.clone());
            let name = format!("replica {number}");
            let home = home(&format!("replica-{number}"));
            let mut replica = Node::new(&name, program, &home, words);
            if let Some(authority) = authority {
                replica.encrypt(authority.roots());
            }
            replicas.push(replica);
        }
        let mut cell = Self {
            replicas,
            voters,
            links,
            gone: BTreeSet::new(),
            fronts,
            program: program.to_owned(),
            directory,
        };
        for node in cell.nodes_mut() {
            node.start();
        }
        for node in cell.nodes_mut() {
            node.ready().await;
        }
        cell
    }

    /// Counts the open transactions that a leader has rolled back after a timeout, by the voters' logs.
    pub fn overdue_transactions(&self) -> usize {
        let undone = |voter: &Node| {
            voter
                .log()
                .matches("an open transaction was undone")
                .count()
        };
        self.voters.iter().map(undone).sum()
    }

    /// Sets whether the cell's files are kept when it is dropped. Returns their directory.
    pub fn keep_files(&mut self, keep: bool) -> &Path {
        self.directory.disable_cleanup(keep);
        self.directory.path()
    }

    /// Appends and starts a voter that joins through voter `at`, optionally replacing voter `replace`. Does not wait.
    pub fn join(&mut self, at: usize, replace: Option<usize>) {
        let id = Self::voter_id(self.voters.len());
        let number = self.voters.len() + 1;
        let home = self.directory.path().join(format!("voter-{number}"));
        let url = self.voters[at].url();
        let line = ["primary", "--region", PRIMARY_REGION, "--node-id", &id];
        let more = ["--cluster-secret", CLUSTER_SECRET, "--join", &url];
        let words = line.iter().chain(&more);
        let mut words: Vec<_> = words.map(|word| (*word).to_owned()).collect();
        let replaced = replace.map(|at| ["--replace".to_owned(), Self::voter_id(at)]);
        words.extend(replaced.into_iter().flatten());
        let mut voter = Node::new(&format!("voter {number}"), &self.program, &home, words);
        voter.start();
        self.voters.push(voter);
    }

    /// Runs `tidemark voters remove` for voter `at`. The command finds the leader through the other voters.
    pub async fn remove(&self, at: usize) -> Output {
        let others = self.members().filter(|other| *other != at);
        let urls: Vec<_> = others.map(|other| self.voters[other].url()).collect();
        cell_command(&self.program, &["remove", &Self::voter_id(at)], &urls).await
    }

    /// Runs `tidemark voters transfer`, to make the voter at this index lead.
    pub async fn transfer(&self, at: usize) -> Output {
        let urls = [self.voters[at].url()];
        cell_command(&self.program, &["transfer", &Self::voter_id(at)], &urls).await
    }

    /// Marks voter `at` as removed, and kills its process if it still runs.
    pub fn mark_removed(&mut self, at: usize) {
        self.voters[at].kill();
        self.gone.insert(at);
    }

    /// The indexes of the voters that were not removed.
    pub fn members(&self) -> impl Iterator<Item = usize> {
        (0..self.voters.len()).filter(|at| !self.gone.contains(at))
    }

    /// Waits until the leader's set of voters is exactly the voters that were not removed.
    pub async fn all_vote(&self, deadline: Duration) {
        wait::every(
            wait::STATUS_INTERVAL,
            "all voters vote",
            deadline,
            async || {
                let leader = self.leader().await;
                let api = self.voters[leader].api();
                let status = tokio::time::timeout(STATUS_WAIT, api.status());
                let cell = status.await.ok()?.ok()?.cell?;
                let voters = cell.members.iter().filter(|member| member.voter);
                let voters: BTreeSet<_> = voters.map(|member| member.node.0).collect();
                let expected: BTreeSet<_> = self.members().map(|at| at as u64 + 1).collect();
                (voters == expected && !cell.changing).then_some(())
            },
        )
        .await;
    }

    /// All nodes that were not removed, the voters first.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        let voters = self.members().map(|at| &self.voters[at]);
        voters.chain(&self.replicas)
    }

    /// All nodes that were not removed, the voters first.
    pub fn nodes_mut(&mut self) -> impl Iterator<Item = &mut Node> {
        let Self {
            voters,
            replicas,
            gone,
            ..
        } = self;
        let voters = voters.iter_mut().enumerate();
        let members = voters.filter(|(at, _)| !gone.contains(at));
        members.map(|(_, voter)| voter).chain(replicas)
    }

    /// The node id of the voter at index `at`, as it appears in flags and responses.
    pub fn voter_id(at: usize) -> String {
        format!("{:016x}", at + 1)
    }

    /// Waits until a voter leads, and returns its index.
    pub async fn leader(&self) -> usize {
        self.leader_that("a voter leads", |_| true).await
    }

    /// Waits until a voter other than `of` leads, even if `of` still claims to. Returns the new leader's index.
    pub async fn successor(&self, of: usize) -> usize {
        let what = format!("another voter than {} leads", of + 1);
        self.leader_that(&what, |at| at != of).await
    }

    async fn leader_that(&self, what: &str, wanted: impl Fn(usize) -> bool) -> usize {
        wait::every(wait::STATUS_INTERVAL, what, wait::SOON, async || {
            self.current_leader().await.filter(|at| wanted(*at))
        })
        .await
    }

    /// The index of the voter that reports itself as leader now. If several do, the one with the highest term.
    pub async fn current_leader(&self) -> Option<usize> {
        current_leader(&self.voters).await
    }

    /// A Rust client of all nodes, which tries the node at index `first` first.
    pub fn client(&self, first: usize) -> Client {
        client_of(&Vec::from_iter(self.nodes()), first, None)
    }

    /// See [`Cluster::verified`](crate::Cluster::verified).
    pub async fn verified(&self, deadline: Duration) {
        let nodes: Vec<_> = self.nodes().collect();
        agreement::verified(&nodes, deadline).await;
    }

    /// Stops all nodes gracefully, the replicas first.
    pub async fn stop(&mut self) {
        for replica in &mut self.replicas {
            replica.stop().await;
        }
        for at in self.members().collect::<Vec<_>>() {
            self.voters[at].stop().await;
        }
    }
}

pub(crate) async fn current_leader(voters: &[Node]) -> Option<usize> {
    let mut leaders = Vec::new();
    for (at, voter) in voters.iter().enumerate() {
        // The timeout is for a paused process, which keeps its connections open and never responds.
        let status = tokio::time::timeout(STATUS_WAIT, voter.api().status()).await;
        if let Ok(Ok(status)) = status {
            leaders.extend(status.leading.then_some((status.term, at)));
        }
    }
    leaders.into_iter().max().map(|(_, at)| at)
}

pub(crate) fn client_of(nodes: &[&Node], first: usize, deadline: Option<Duration>) -> Client {
    let urls: Vec<_> = nodes.iter().map(|node| node.url()).collect();
    let later = (1..urls.len()).map(|more| &urls[(first + more) % urls.len()]);
    let mut builder = Client::builder(urls[first % urls.len()].clone());
    if let Some(roots) = nodes[0].roots() {
        builder = builder.root_certificates(roots);
    }
    if let Some(deadline) = deadline {
        builder = builder.deadline(deadline);
    }
    later
        .fold(builder, |builder: ClientBuilder, url| builder.url(url))
        .build()
        .expect("a client of loopback URLs")
}

/// Starts a relay in front of each address.
async fn fronts_before(addresses: &[SocketAddr]) -> Vec<Relay> {
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut fronts = Vec::new();
    for target in addresses {
        let front = Relay::start(any, *target, Link::default(), 0).await;
        fronts.push(front.expect("start a relay on loopback"));
    }
    fronts
}
