//! A cluster of several cells, and its replicas.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tempfile::TempDir;
use tidemark_deploy::{Link, Relay};

use crate::api::{Api, Reply};
use crate::cell::current_leader;
use crate::cluster::{CLUSTER_SECRET, Place};
use crate::node::Node;
use crate::{agreement, node_program, program, wait};

/// Cells that joined one after another, so the index of each is its number.
#[derive(Debug)]
pub struct Cells {
    /// The voters of each cell.
    pub voters: Vec<Vec<Node>>,
    /// The replicas.
    pub replicas: Vec<Node>,
    /// For each cell, the relays through which the other cells reach its voters. Only [`Cells::apart`] makes them.
    pub relays: Vec<Vec<Relay>>,
    /// The executable that new nodes run.
    pub program: PathBuf,
    flags: Vec<String>,
    /// The relays through which far replicas reach the voters.
    pub replica_relays: Vec<Relay>,
    // Declared last, so that the directory is removed after the processes are killed.
    directory: TempDir,
}

impl Cells {
    /// The cluster secret.
    pub const SECRET: &str = CLUSTER_SECRET;

    /// Starts cells, each given by its region and its number of voters.
    pub async fn start(program: &str, cells: &[(&str, usize)]) -> Self {
        Self::with_flags(program, cells, &[]).await
    }

    /// Like [`Cells::start`], with these flags on every node's command line.
    pub async fn with_flags(program: &str, cells: &[(&str, usize)], flags: &[&str]) -> Self {
        let directory = tempfile::Builder::new().prefix("tidemark-test-").tempdir();
        let mut cluster = Self {
            voters: Vec::new(),
            replicas: Vec::new(),
            relays: Vec::new(),
            replica_relays: Vec::new(),
            program: program.into(),
            flags: owned(&[&["--cluster-secret", Self::SECRET], flags].concat()),
            directory: directory.expect("make a temporary directory"),
        };
        for (region, voters) in cells {
            cluster.add_cell(region, *voters, &[]).await;
        }
        cluster
    }

    /// Like [`Cells::start`], with this round trip between any two cells.
    pub async fn apart(program: &str, cells: &[(&str, usize)], round_trip: Duration) -> Self {
        let mut cluster = Self::start(program, &[]).await;
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let mut routes = Vec::new();
        for (region, voters) in cells {
            let cell = cluster.plan_cell(region, *voters, &[]);
            let mut relays = Vec::new();
            for (at, voter) in cluster.voters[cell].iter().enumerate() {
                let relay = Relay::start(any, voter.address(), Link::with_delay(round_trip / 2), 0);
                let relay = relay.await.expect("start a relay on loopback");
                let id = Self::voter_id(cell, at);
                routes.push((cell, format!("--via={id}=http://{}", relay.address())));
                relays.push(relay);
            }
            cluster.relays.push(relays);
        }
        for cell in 0..cells.len() {
            let far = routes.iter().filter(|(to, _)| *to != cell);
            for voter in &mut cluster.voters[cell] {
                voter.add_arguments(far.clone().map(|(_, route)| route.clone()));
            }
            cluster.start_cell(cell).await;
        }
        cluster
    }

    /// Starts one more cell, with further flags, and returns its number once it is ready.
    pub async fn add_cell(&mut self, region: &str, voters: usize, flags: &[&str]) -> usize {
        let cell = self.plan_cell(region, voters, flags);
        self.start_cell(cell).await;
        cell
    }

    /// Like [`Cells::add_cell`], but starts nothing.
    pub fn plan_cell(&mut self, region: &str, voters: usize, flags: &[&str]) -> usize {
        let cell = self.voters.len();
        let voter = |at| {
            let id = Self::voter_id(cell, at);
            let words = ["primary", "--region", region, "--node-id", &id];
            self.node(&format!("voter-{cell}-{at}"), &[&words, flags].concat())
        };
        let mut nodes: Vec<_> = (0..voters).map(voter).collect();
        let member =
            |(at, node): (_, &Node)| format!("--voter={}={}", Self::voter_id(cell, at), node.url());
        let members = nodes.iter().enumerate().filter(|_| voters > 1);
        let mut words: Vec<_> = members.map(member).collect();
        let relayed = self.relays.first().map(|home| home[0].address());
        let home = relayed.or(self.voters.first().map(|home| home[0].address()));
        words.extend(home.map(|home| format!("--home=http://{home}")));
        for node in &mut nodes {
            node.add_arguments(words.clone());
        }
        self.voters.push(nodes);
        cell
    }

    /// Starts all voters of a cell, and waits until they are ready.
    pub async fn start_cell(&mut self, cell: usize) {
        self.voters[cell].iter_mut().for_each(Node::start);
        for voter in &mut self.voters[cell] {
            voter.ready().await;
        }
    }

    /// Kills all voters of a cell.
    pub fn kill_cell(&mut self, cell: usize) {
        self.voters[cell].iter_mut().for_each(Node::kill);
    }

    /// Starts a replica whose upstream is this cell, and returns its index once it is ready.
    pub async fn add_replica(&mut self, region: &str, cell: usize, flags: &[&str]) -> usize {
        let upstreams: Vec<_> = self.voters[cell].iter().map(Node::url).collect();
        self.start_replica(region, &upstreams, flags).await
    }

    /// Like [`Cells::add_replica`] for the home, but the replica reaches all present voters over the link of `place`.
    pub async fn add_far_replica(&mut self, place: Place, flags: &[&str]) -> usize {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let (mut urls, mut routes) = (Vec::new(), Vec::new());
        for (cell, voters) in self.voters.iter().enumerate() {
            for (at, voter) in voters.iter().enumerate() {
                let relay = Relay::start(any, voter.address(), place.link, 0).await;
                let relay = relay.expect("start a relay on loopback");
                let url = format!("http://{}", relay.address());
                routes.push(format!("{}={url}", Self::voter_id(cell, at)));
                urls.push(url);
                self.replica_relays.push(relay);
            }
        }
        urls.truncate(self.voters[0].len());
        let routes = routes.join(",");
        let flags = [&["--via", routes.as_str()], flags].concat();
        self.start_replica(place.region, &urls, &flags).await
    }

    async fn start_replica(&mut self, region: &str, upstreams: &[String], flags: &[&str]) -> usize {
        let at = self.replicas.len();
        let upstreams = upstreams.join(",");
        let words = ["replica", "--region", region, "--upstream", &upstreams];
        let mut replica = self.node(&format!("replica-{at}"), &[&words, flags].concat());
        replica.start();
        replica.ready().await;
        self.replicas.push(replica);
        at
    }

    /// Kills a cell of one voter. A new voter is recovered from its disk, and rejoins the cluster.
    pub async fn recover(&mut self, cell: usize, region: &str) {
        self.kill_cell(cell);
        let mut voter = self.node("recovered", &["primary", "--region", region]);
        Self::recover_on(&mut voter, &self.voters[cell][0].data()).await;
        self.voters[cell][0] = voter;
    }

    /// Recovers a cell from `disk` on a new voter, lets it rejoin the cluster, and waits until it is ready.
    pub async fn recover_on(voter: &mut Node, disk: &Path) {
        let run = async |command: &mut Command| {
            let ran = program::run(command, wait::SOON).await;
            assert!(ran.as_ref().is_ok_and(program::Ran::success), "{ran:?}");
        };
        let disks = [voter.data(), disk.to_owned()];
        run(Command::new(node_program())
            .args(["recover", "--data"])
            .args(disks))
        .await;
        voter.start();
        wait::soon("the voter waits to rejoin", async || {
            let ready = voter.api().get("/ready").await.ok()?;
            ready.text.contains("cells rejoin").then_some(())
        })
        .await;
        let target = ["--url", &voter.url(), "--cluster-secret", Self::SECRET];
        run(Command::new(node_program())
            .args(["cells", "rejoin"])
            .args(target))
        .await;
        voter.ready().await;
    }

    /// Makes a node with these arguments and the cluster's flags. It is neither started nor listed.
    pub fn node(&self, name: &str, words: &[&str]) -> Node {
        let words = [owned(words), self.flags.clone()].concat();
        Node::new(name, &self.program, &self.directory().join(name), words)
    }

    /// The folder that has all nodes' files.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Sets whether the nodes' files are kept when the cluster is dropped. Returns their folder.
    pub fn keep_files(&mut self, keep: bool) -> &Path {
        self.directory.disable_cleanup(keep);
        self.directory.path()
    }

    /// The node id of a voter.
    pub fn voter_id(cell: usize, at: usize) -> String {
        format!("{:016x}", 16 * cell + at + 1)
    }

    /// All nodes, the voters first.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.voters.iter().flatten().chain(&self.replicas)
    }

    /// All nodes, the voters first.
    pub fn nodes_mut(&mut self) -> impl Iterator<Item = &mut Node> {
        self.voters.iter_mut().flatten().chain(&mut self.replicas)
    }

    /// The index in its cell of the voter that leads it now. If several claim to, the one with the highest term.
    pub async fn current_leader(&self, cell: usize) -> Option<usize> {
        current_leader(&self.voters[cell]).await
    }

    /// Waits until a voter leads the cell, and returns its index there.
    pub async fn leader(&self, cell: usize) -> usize {
        let what = format!("a voter leads cell {cell}");
        let leads = async || self.current_leader(cell).await;
        wait::every(wait::STATUS_INTERVAL, &what, wait::SOON, leads).await
    }

    /// Waits until a voter leads the cell, and returns a client of it.
    pub async fn api(&self, cell: usize) -> Api {
        self.voters[cell][self.leader(cell).await].api()
    }

    /// Creates a database in a cell, and returns its UUID.
    pub async fn create(&self, name: &str, cell: usize) -> String {
        let body = json!({ "name": name, "cell": cell });
        let reply = post(&self.api(cell).await, "", &body).await;
        let reply = reply.expect("the node answers");
        assert_eq!(reply.status, 200, "create {name}: {}", reply.text);
        let uuid = reply.json["result"]["uuid"].as_str();
        uuid.expect("a new database has a UUID").to_owned()
    }

    /// Moves a database to a cell, and waits until it is there. Panics if any request fails.
    pub async fn move_to(&self, database: &str, cell: usize) {
        let api = self.api(cell).await;
        let mut begun = Some(Self::begin_move(&api, database, cell).await);
        let path = Api::path(&format!("{database}/move"));
        wait::soon(&format!("{database} is in cell {cell}"), async || {
            let reply = match begun.take() {
                Some(reply) => reply,
                None => api.get(&path).await,
            };
            let reply = reply.expect("the node answers");
            assert_eq!(reply.status, 200, "move {database}: {}", reply.text);
            let status = &reply.json["result"];
            assert_ne!(status["state"], "refused", "move {database}: {status}");
            (status["cell"] == cell).then_some(())
        })
        .await;
    }

    /// Asks a node to move a database to a cell.
    pub async fn begin_move(api: &Api, database: &str, cell: usize) -> reqwest::Result<Reply> {
        post(api, &format!("{database}/move"), &json!({ "cell": cell })).await
    }

    /// Waits until the voters of each cell agree, and has them recompute all checksums.
    pub async fn verified(&self) {
        for voters in &self.voters {
            agreement::verified(&Vec::from_iter(voters), wait::SOON).await;
        }
    }
}

async fn post(api: &Api, rest: &str, body: &Value) -> reqwest::Result<Reply> {
    let (path, headers) = (Api::path(rest), [("content-type", "application/json")]);
    let sent = api.send(Method::POST, &path, &headers, body.to_string());
    sent.await
}

fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}
