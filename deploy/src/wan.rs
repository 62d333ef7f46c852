//! Emulates the network of a multi-region cluster on one machine, with one TCP relay per link and an HTTP control API.
//!
//! 1. [`WanConfig`] lists the links, each with its listen address, its target and its two regions.
//! 2. [`Wan::start`] starts a [`Relay`] for each. Its delay depends on how [far apart](crate::distance) its regions are, unless the
//!    configuration file sets one.
//! 3. [`control`] shows the links and changes them: delay, jitter, bandwidth, cuts.
//!
//! Changes last until the process exits; the file is never written. Any client of the HTTP API can partition the cluster: the API is
//! for experiments, and belongs on a loopback address.

mod change;
mod config;
mod control;

use std::net::SocketAddr;

use parking_lot::Mutex;
use serde::Serialize;
use tidemark_protocol::Region;

pub use self::change::{Change, ChangeError, LinkCut, RegionCut};
pub use self::config::{LinkConfig, WanConfig};
pub use self::control::control;
use crate::link::{Direction, Link};
use crate::relay::{Relay, Traffic};
use crate::target::Target;

/// A running set of emulated links.
#[derive(Debug)]
pub struct Wan {
    links: Vec<WanLink>,
    /// Serializes changes to links, because each is a read-modify-write.
    changing: Mutex<()>,
}

#[derive(Debug)]
struct WanLink {
    config: LinkConfig,
    /// The link's settings from the configuration file.
    configured: Link,
    relay: Relay,
}

/// The links cannot be brought up.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WanError {
    /// The file cannot be read.
    #[error("cannot read '{path}'")]
    Read {
        /// The file.
        path: std::path::PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file is not a list of links.
    #[error("cannot understand the list of links")]
    Parse(#[from] Box<toml::de::Error>),
    /// The configuration lists no link.
    #[error("no link is listed")]
    Empty,
    /// Two links have the same name.
    #[error("link '{name}' is listed twice")]
    Twice {
        /// The name.
        name: String,
    },
    /// A link's name is invalid. Names are restricted because they appear in URLs.
    #[error("'{name}' is not a link's name: want 1 to 64 ASCII letters, digits, '-' or '_'")]
    Name {
        /// The invalid name.
        name: String,
    },
    /// Neither the file nor the table of distances has a delay.
    #[error("link '{name}': the distance between {from} and {to} is not known: give a delay")]
    Distance {
        /// The link.
        name: String,
        /// The region of the side that connects.
        from: Region,
        /// The region of the target.
        to: Region,
    },
    /// A link's delay or jitter exceeds the limit.
    #[error("link '{name}': {what} is {got:?}, expected at most {max:?}", max = change::DELAY_MAX)]
    TooLong {
        /// The link.
        name: String,
        /// Delay or jitter.
        what: &'static str,
        /// The configured value.
        got: std::time::Duration,
    },
    /// The link cannot listen.
    #[error("link '{name}': cannot listen on '{listen}'")]
    Listen {
        /// The link.
        name: String,
        /// The configured listen address.
        listen: String,
        /// The I/O error.
        source: std::io::Error,
    },
}

/// The current settings and traffic counters of a link.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct LinkState {
    /// The link's name.
    pub name: String,
    /// The region of the side that connects.
    pub from: Region,
    /// The region of the target.
    pub to: Region,
    /// The address that the link's relay listens on.
    pub listen: SocketAddr,
    /// The `HOST:PORT` that the link forwards to.
    pub target: String,
    /// One-way delay.
    pub delay_ms: f64,
    /// The maximum random extra delay.
    pub jitter_ms: f64,
    /// The bandwidth in each direction. `null`: unlimited.
    pub bytes_per_second: Option<std::num::NonZeroU64>,
    /// The directions that are cut.
    pub cut: LinkCut,
    /// Connections accepted since the start.
    pub connections: u64,
    /// Bytes delivered to the target since the start.
    pub bytes_to_target: u64,
    /// Bytes delivered back since the start.
    pub bytes_from_target: u64,
}

impl Wan {
    /// Brings all links up, or none.
    pub async fn start(config: WanConfig) -> Result<Self, WanError> {
        let configured = config.validate()?;
        let mut links = Vec::with_capacity(configured.len());
        for ((config, configured), seed) in
            config.links.into_iter().zip(configured).zip(config.seed..)
        {
            let relay = listen(&config, configured, seed).await;
            let relay = relay.map_err(|source| WanError::Listen {
                name: config.name.clone(),
                listen: config.listen.clone(),
                source,
            })?;
            tracing::info!(
                link = config.name,
                from = %config.from,
                to = %config.to,
                listen = %relay.address(),
                target = config.target,
                delay = ?configured.delay,
                "link is up"
            );
            links.push(WanLink {
                config,
                configured,
                relay,
            });
        }
        Ok(Self {
            links,
            changing: Mutex::new(()),
        })
    }

    /// All links, in the order of the file.
    pub fn states(&self) -> Vec<LinkState> {
        self.links.iter().map(WanLink::state).collect()
    }

    /// Returns the state of the link with this name.
    pub fn state(&self, name: &str) -> Result<LinkState, ChangeError> {
        self.find(name).map(WanLink::state)
    }

    /// Changes one link. Settings that `change` omits keep their value, or with `reset` return to the configured one.
    pub fn change(
        &self,
        name: &str,
        change: &Change<LinkCut>,
        reset: bool,
    ) -> Result<LinkState, ChangeError> {
        let link = self.find(name)?;
        let _changing = self.changing.lock();
        link.change(change, reset)?;
        Ok(link.state())
    }

    /// Applies one change to all links that start or end in a region.
    pub fn change_region(
        &self,
        region: &Region,
        change: &Change<RegionCut>,
        reset: bool,
    ) -> Result<Vec<LinkState>, ChangeError> {
        let ends_there = |link: &&WanLink| link.config.from == *region || link.config.to == *region;
        let links: Vec<_> = self.links.iter().filter(ends_there).collect();
        if links.is_empty() {
            return Err(ChangeError::NoRegion {
                region: region.clone(),
            });
        }
        let _changing = self.changing.lock();
        for link in &links {
            let starts_there = link.config.from == *region;
            link.change(&change.of_link(starts_there), reset)?;
        }
        Ok(links.into_iter().map(WanLink::state).collect())
    }

    fn find(&self, name: &str) -> Result<&WanLink, ChangeError> {
        let link = self.links.iter().find(|link| link.config.name == name);
        link.ok_or_else(|| ChangeError::NoLink {
            name: name.to_owned(),
        })
    }
}

impl WanLink {
    fn change(&self, change: &Change<LinkCut>, reset: bool) -> Result<(), ChangeError> {
        let base = if reset {
            self.configured
        } else {
            self.relay.link()
        };
        let link = change.apply_to(base)?;
        let cut = change.cut.or(reset.then_some(LinkCut::None));
        let changed = link != self.relay.link() || cut.is_some_and(|cut| cut != self.cut());
        self.relay.set_link(link);
        if let Some(cut) = cut {
            for (direction, is_cut) in cut.directions() {
                if is_cut {
                    self.relay.cut(direction);
                } else {
                    self.relay.heal(direction);
                }
            }
        }
        if changed {
            tracing::info!(link = self.config.name, now = ?link, cut = ?self.cut(), "link changed");
        }
        Ok(())
    }

    fn cut(&self) -> LinkCut {
        LinkCut::of(
            self.relay.is_cut(Direction::ToTarget),
            self.relay.is_cut(Direction::FromTarget),
        )
    }

    fn state(&self) -> LinkState {
        let Link {
            delay,
            jitter,
            bytes_per_second,
        } = self.relay.link();
        let Traffic {
            connections,
            bytes_to_target,
            bytes_from_target,
        } = self.relay.traffic();
        let ms = |time: std::time::Duration| time.as_secs_f64() * 1000.0;
        LinkState {
            name: self.config.name.clone(),
            from: self.config.from.clone(),
            to: self.config.to.clone(),
            listen: self.relay.address(),
            target: self.config.target.clone(),
            delay_ms: ms(delay),
            jitter_ms: ms(jitter),
            bytes_per_second,
            cut: self.cut(),
            connections,
            bytes_to_target,
            bytes_from_target,
        }
    }
}

async fn listen(config: &LinkConfig, link: Link, seed: u64) -> std::io::Result<Relay> {
    let mut addresses = tokio::net::lookup_host(&config.listen).await?;
    let address = addresses.next().ok_or_else(|| {
        std::io::Error::new(std::io::ErrorKind::NotFound, "the name has no address")
    })?;
    let target = match config.target.parse::<SocketAddr>() {
        Ok(address) => Target::Address(address),
        Err(_) => Target::Name(config.target.clone()),
    };
    Relay::start(address, target, link, seed).await
}

#[cfg(test)]
mod tests;
