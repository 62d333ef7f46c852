//! The links between voters. Each ordered pair has a relay, so a test can cut a single direction.
//!
//! A voter reaches another through its own relay (`--via`), which carries its requests and their answers. So messages from B
//! to A use two relays: B's requests use that from B to A, and B's answers that from A to B. Bytes that were in flight at a
//! cut arrive late, when the link heals.
//!
//! Clients reach every voter directly, and replicas through their own relays. So they still reach a voter that is cut off.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU64;
use std::time::Duration;

use tidemark_deploy::{Direction, Link, Relay};

/// A relay from each voter to each other voter, by their indexes. Empty if the voters connect directly.
#[derive(Debug, Default)]
pub struct Links {
    relays: BTreeMap<(usize, usize), Relay>,
    /// A relay from each replica to each voter, by their indexes.
    of_replicas: BTreeMap<(usize, usize), Relay>,
}

impl Links {
    /// Starts a relay for each ordered pair of addresses.
    pub async fn between(addresses: &[SocketAddr]) -> Self {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let mut relays = BTreeMap::new();
        for from in 0..addresses.len() {
            for (to, target) in addresses.iter().enumerate() {
                if from != to {
                    let seed = (from * addresses.len() + to) as u64;
                    let relay = Relay::start(any, *target, Link::default(), seed).await;
                    relays.insert((from, to), relay.expect("start a relay on loopback"));
                }
            }
        }
        Self {
            relays,
            of_replicas: BTreeMap::new(),
        }
    }

    /// Starts relays from a replica to all voters, and returns their URLs.
    pub async fn of_replica(&mut self, index: usize, voters: &[SocketAddr]) -> Vec<String> {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let mut urls = Vec::new();
        for (to, target) in voters.iter().enumerate() {
            let seed = (1000 * (index + 1) + to) as u64;
            let relay = Relay::start(any, *target, Link::default(), seed).await;
            let relay = relay.expect("start a relay on loopback");
            urls.push(format!("http://{}", relay.address()));
            self.of_replicas.insert((index, to), relay);
        }
        urls
    }

    /// Returns each other voter's index, and the URL through which this voter reaches it.
    pub fn from(&self, index: usize) -> impl Iterator<Item = (usize, String)> {
        let own = self
            .relays
            .iter()
            .filter(move |((from, _), _)| *from == index);
        own.map(|((_, to), relay)| (*to, format!("http://{}", relay.address())))
    }

    /// Blocks all traffic from `sender` to `receiver`, both requests and responses.
    pub fn block(&self, receiver: usize, sender: usize) {
        self.directions(receiver, sender)
            .for_each(|(relay, direction)| relay.cut(direction));
    }

    /// Blocks traffic from all other voters to `receiver`.
    pub fn block_inbound(&self, receiver: usize) {
        self.others(receiver)
            .for_each(|sender| self.block(receiver, sender));
    }

    /// Blocks traffic from `sender` to all other voters.
    pub fn mute(&self, sender: usize) {
        self.others(sender)
            .for_each(|receiver| self.block(receiver, sender));
    }

    /// Blocks all traffic between this voter and the others.
    pub fn isolate(&self, index: usize) {
        self.block_inbound(index);
        self.mute(index);
    }

    /// Sets the delay, jitter and bandwidth between this voter and the others.
    pub fn set_link(&self, index: usize, link: Link) {
        let own = self
            .relays
            .iter()
            .filter(|((from, to), _)| *from == index || *to == index);
        own.for_each(|(_, relay)| relay.set_link(link));
    }

    /// Sets the round-trip time between two voters.
    pub fn set_round_trip(&self, one: usize, other: usize, ms: u64) {
        let link = Link::with_delay(Duration::from_millis(ms) / 2);
        self.relays[&(one, other)].set_link(link);
        self.relays[&(other, one)].set_link(link);
    }

    /// Sets the delay, jitter and bandwidth between replicas and voters.
    pub fn set_link_of_replicas(&self, link: Link) {
        let relays = self.of_replicas.values();
        relays.for_each(|relay| relay.set_link(link));
    }

    /// Blocks all traffic between replicas and voters.
    pub fn cut_replicas(&self) {
        self.of_replicas.values().for_each(Relay::cut_both);
    }

    /// Restores the links between replicas and voters.
    pub fn heal_replicas(&self) {
        self.of_replicas.values().for_each(Relay::heal_both);
    }

    /// Restores all links between voters. Bytes that were held back arrive first.
    pub fn heal(&self) {
        self.relays.values().for_each(Relay::heal_both);
    }

    /// Corrupts one byte in `every`, on average, on all links including those of replicas. `None` turns that off.
    pub fn damage(&self, every: Option<NonZeroU64>) {
        for relay in self.relays.values().chain(self.of_replicas.values()) {
            relay.damage(Direction::ToTarget, every);
            relay.damage(Direction::FromTarget, every);
        }
    }

    /// The number of bytes corrupted so far.
    pub fn damaged(&self) -> u64 {
        let both = |relay: &Relay| {
            relay.damaged(Direction::ToTarget) + relay.damaged(Direction::FromTarget)
        };
        let all = self.relays.values().chain(self.of_replicas.values());
        all.map(both).sum()
    }

    /// The request bytes that this voter has sent to all other voters so far. Responses are not counted.
    pub fn sent_by(&self, index: usize) -> u64 {
        let relays = self.others(index).map(|to| &self.relays[&(index, to)]);
        relays.map(|relay| relay.traffic().bytes_to_target).sum()
    }

    fn others(&self, index: usize) -> impl Iterator<Item = usize> {
        let own = self.relays.keys().filter(move |(from, _)| *from == index);
        own.map(|(_, to)| *to)
    }

    /// The relay directions that carry traffic from `sender` to `receiver`. Panics if there are no relays.
    fn directions(
        &self,
        receiver: usize,
        sender: usize,
    ) -> impl Iterator<Item = (&Relay, Direction)> {
        let asks = &self.relays[&(sender, receiver)];
        let answers = &self.relays[&(receiver, sender)];
        [
            (asks, Direction::ToTarget),
            (answers, Direction::FromTarget),
        ]
        .into_iter()
    }
}
