//! Where the stream is looked for: at the voters in turn, and at whichever node is said to lead.
//!
//! The voters are those that joined the cell while this process runs, as the source names them, then those of the
//! configuration: a cell may have replaced all of these by the time that its leader dies. Those that voted before are
//! reached as configured or not at all, for the ways that are configured may be the only ones wanted: a tunnel, a
//! proxy that speaks TLS. What the source named is not kept over a restart.

use std::collections::{BTreeMap, HashMap, HashSet};

use parking_lot::{Mutex, MutexGuard};
use tidemark_protocol::NodeId;
use tidemark_protocol::node::RefusedSource;

use crate::upstream::{Upstream, UpstreamError};

/// A node that may lead.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Source {
    /// Its base URL, as given.
    pub(crate) url: String,
    /// The same, taken apart.
    pub(crate) upstream: Upstream,
    /// Which node that is, if it was said.
    pub(crate) node: Option<NodeId>,
}

/// The leader, as another node names it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Leader {
    /// The base URL that the cell knows.
    pub(crate) url: String,
    /// Its id. Earlier voters do not say it.
    pub(crate) node: Option<NodeId>,
}

/// The nodes to look at, and the one that requests are handed on to.
#[derive(Debug)]
pub(crate) struct Sources {
    /// Those of the configuration, at least one.
    listed: Vec<Source>,
    /// Other ways to some than those that the cell names.
    via: HashMap<NodeId, String>,
    now: Mutex<Now>,
}

#[derive(Debug)]
struct Now {
    /// The one that is followed, or was tried last.
    source: Source,
    /// One that was followed and says nothing any more.
    silent: Option<Source>,
    /// Those that lead and are not followed, by URL, with the reason. They get no requests.
    refused: BTreeMap<String, String>,
    /// Who voted when the source first said so. They are looked for where the configuration says.
    first: Option<HashSet<NodeId>>,
    /// The voters as the source names them.
    voters: Vec<(NodeId, String)>,
    /// All to look at, those that joined later first.
    all: Vec<Source>,
    /// Index of the next one.
    next: usize,
}

impl Source {
    fn new(url: &str, node: Option<NodeId>) -> Result<Self, UpstreamError> {
        Ok(Self {
            url: url.to_owned(),
            upstream: url.parse()?,
            node,
        })
    }

    /// `None` if that is no base URL, which is another's mistake.
    fn named(url: &str, node: Option<NodeId>) -> Option<Self> {
        let named = Self::new(url, node);
        let named = named.inspect_err(
            |error| tracing::warn!(%error, "a node names a voter that cannot be reached"),
        );
        named.ok()
    }

    /// Whether both are known to be one node, perhaps by two addresses.
    pub(crate) fn is(&self, other: &Self) -> bool {
        self.upstream == other.upstream || (self.node.is_some() && self.node == other.node)
    }
}

impl Sources {
    /// The nodes at these base URLs.
    pub(crate) fn new(
        urls: &[String],
        via: HashMap<NodeId, String>,
    ) -> Result<Self, UpstreamError> {
        let listed: Vec<_> = urls
            .iter()
            .map(|url| Source::new(url, None))
            .collect::<Result<_, _>>()?;
        let first = listed.first().ok_or_else(|| UpstreamError {
            text: String::new(),
            reason: "no node is listed".to_owned(),
        })?;
        let now = Now {
            source: first.clone(),
            silent: None,
            refused: BTreeMap::new(),
            first: None,
            voters: Vec::new(),
            all: listed.clone(),
            next: 0,
        };
        Ok(Self {
            listed,
            via,
            now: Mutex::new(now),
        })
    }

    /// Takes note of the voters that the source names.
    pub(crate) fn told(&self, voters: Vec<(NodeId, String)>) {
        let way = |(node, url): &(NodeId, String)| self.way(*node, url);
        let mut now = self.lock();
        let ids = || voters.iter().map(|(node, _)| *node).collect();
        let first = now.first.get_or_insert_with(ids);
        let joined = voters.iter().filter(|(node, _)| !first.contains(node));
        let mut all: Vec<_> = joined.filter_map(way).collect();
        for listed in &self.listed {
            if !all.iter().any(|told| told.upstream == listed.upstream) {
                all.push(listed.clone());
            }
        }
        now.all = all;
        now.voters = voters;
    }

    /// The voter that the cell knows under this URL, by the way that was configured, if one was.
    fn way(&self, node: NodeId, url: &str) -> Option<Source> {
        let way = self.via.get(&node).map_or(url, String::as_str);
        Source::named(way, Some(node))
    }

    /// Whether there is more than one to look at.
    pub(crate) fn several(&self) -> bool {
        self.lock().all.len() > 1
    }

    /// The one that requests are handed on to: it is followed, or was tried last.
    pub(crate) fn now(&self) -> Source {
        self.lock().source.clone()
    }

    /// The leader that `by` named, unless that is `by` itself.
    pub(crate) fn way_to(&self, leader: &Leader, by: &Source) -> Option<Source> {
        let known = || {
            let now = self.lock();
            let mut voters = now.voters.iter();
            let known = voters.find(|(_, url)| *url == leader.url);
            known.map(|(node, _)| *node)
        };
        let way = match leader.node.or_else(known) {
            Some(node) => self.way(node, &leader.url),
            None => Source::named(&leader.url, None),
        };
        way.filter(|way| way.upstream != by.upstream)
    }

    /// The next one to try that is not `busy`: the one that was `told` of, or else whose turn it is.
    pub(crate) fn next(&self, told: Option<Source>, busy: &[Upstream]) -> Option<Source> {
        let is_free = |source: &Source| !busy.contains(&source.upstream);
        let mut now = self.lock();
        let next = if let Some(told) = told.filter(is_free) {
            told
        } else {
            let count = now.all.len();
            let mut turns = (now.next..now.next + count).map(|turn| turn % count);
            let at = turns.find(|at| is_free(&now.all[*at]))?;
            now.next = at + 1;
            now.all[at].clone()
        };
        // It may well let this node in again, but requests would wait for it meanwhile.
        let is_silent = now.silent.as_ref().is_some_and(|silent| silent.is(&next));
        if !is_silent && !now.refused.contains_key(&next.url) {
            now.source = next.clone();
        }
        Some(next)
    }

    /// This one leads and is followed.
    pub(crate) fn follow(&self, source: &Source) {
        let mut now = self.lock();
        now.silent = None;
        now.refused.remove(&source.url);
        now.source = source.clone();
    }

    /// Notes that the node at this URL leads and is not followed. Returns whether the reason is new.
    pub(crate) fn refuse(&self, url: &str, reason: String) -> bool {
        let mut now = self.lock();
        let before = now.refused.insert(url.to_owned(), reason.clone());
        if now.source.url == url {
            let mut others = now.all.iter();
            if let Some(other) = others.find(|other| !now.refused.contains_key(&other.url)) {
                now.source = other.clone();
            }
        }
        before != Some(reason)
    }

    /// Notes that no node leads at this URL any more.
    pub(crate) fn forget_refusal(&self, url: &str) {
        self.lock().refused.remove(url);
    }

    /// Lists the nodes that lead and are not followed.
    pub(crate) fn refused(&self) -> Vec<RefusedSource> {
        let refused = self.lock().refused.clone().into_iter();
        refused
            .map(|(url, reason)| RefusedSource { url, reason })
            .collect()
    }

    /// The one that is followed says nothing.
    pub(crate) fn miss(&self, source: &Source) {
        self.lock().silent = Some(source.clone());
    }

    fn lock(&self) -> MutexGuard<'_, Now> {
        self.now.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources(urls: &[&str], via: &[(u64, &str)]) -> Sources {
        let urls: Vec<_> = urls.iter().map(|url| (*url).to_owned()).collect();
        let via = via
            .iter()
            .map(|(node, url)| (NodeId(*node), (*url).to_owned()));
        Sources::new(&urls, via.collect()).expect("base URLs")
    }

    fn tell(sources: &Sources, voters: &[(u64, &str)]) {
        let voters = voters.iter();
        let voters = voters.map(|(node, url)| (NodeId(*node), (*url).to_owned()));
        sources.told(voters.collect());
    }

    /// The next one after `told` was named by the one before.
    fn next(sources: &Sources, told: Option<(&str, Option<u64>)>) -> String {
        let told = told.and_then(|(url, node)| {
            let leader = Leader {
                url: url.to_owned(),
                node: node.map(NodeId),
            };
            sources.way_to(&leader, &sources.now())
        });
        sources.next(told, &[]).expect("nobody is busy").url
    }

    #[test]
    fn listed_ones_take_turns_and_the_one_told_goes_first() {
        let sources = sources(&["http://a", "http://b", "http://c"], &[]);
        let told = [None, None, Some("http://d"), None, None, Some("http://a")];
        let seen = told.map(|told| next(&sources, told.map(|url| (url, None))));
        let expected = ["a", "b", "d", "c", "a", "b"].map(|host| format!("http://{host}"));
        assert_eq!(seen, expected, "one that names itself is not asked again");
    }

    #[test]
    fn one_alone_is_tried_again_and_a_bad_hint_ignored() {
        let alone = sources(&["http://a"], &[]);
        for told in [None, Some("nonsense"), Some("http://a"), None] {
            assert_eq!(next(&alone, told.map(|url| (url, None))), "http://a");
        }
        assert!(Sources::new(&[], HashMap::new()).is_err());
    }

    #[test]
    fn voters_that_join_come_before_those_listed_and_by_the_ways_given() {
        let sources = sources(&["http://a", "http://b"], &[(5, "http://tunnel")]);
        let before = (1, "http://elsewhere");
        tell(&sources, &[before, (2, "http://b")]);
        let joined = [(3, "http://c"), (5, "http://e"), (6, "nonsense")];
        tell(&sources, &[&[before], &joined[..]].concat());
        let order = [(); 5].map(|()| next(&sources, None));
        let expected = ["c", "tunnel", "a", "b", "c"].map(|host| format!("http://{host}"));
        assert_eq!(order, expected);
    }

    /// At stake: an address that the operator replaced may lead nowhere, or past what guards the way.
    #[test]
    fn leader_that_a_voter_names_is_reached_by_the_way_given() {
        let sources = sources(&["http://a"], &[(5, "http://tunnel")]);
        assert_eq!(next(&sources, Some(("http://e", Some(5)))), "http://tunnel");
        assert_eq!(next(&sources, Some(("http://e", Some(4)))), "http://e");
        // A voter of an earlier version does not say which node it is, but a source did.
        assert_eq!(next(&sources, Some(("http://f", None))), "http://f");
        tell(&sources, &[(5, "http://f")]);
        assert_eq!(next(&sources, Some(("http://f", None))), "http://tunnel");
    }

    /// At stake: requests wait for a node that hangs, whichever of its addresses is tried.
    #[test]
    fn silent_leader_is_tried_but_gets_no_requests() {
        let sources = sources(&["http://a", "http://b"], &[]);
        let mut leader = sources.next(None, &[]).expect("the first");
        leader.node = Some(NodeId(1));
        sources.follow(&leader);
        sources.miss(&leader);
        assert_eq!(next(&sources, None), "http://b");
        assert_eq!(
            next(&sources, Some(("http://also-a", Some(1)))),
            "http://also-a"
        );
        assert_eq!(next(&sources, None), "http://a");
        assert_eq!(sources.now().url, "http://b");
        sources.follow(&leader);
        assert_eq!(sources.now().url, "http://a");
    }

    #[test]
    fn one_that_is_being_tried_is_not_tried_again() {
        let sources = sources(&["http://a", "http://b"], &[]);
        let first = sources.next(None, &[]).expect("the first");
        let busy = [first.upstream.clone()];
        for told in [None, Some(first)] {
            let next = sources.next(told, &busy).expect("the second");
            assert_eq!(next.url, "http://b");
        }
        let all = [&busy[..], &[sources.now().upstream]].concat();
        assert_eq!(sources.next(None, &all), None);
    }
}
