//! What another node supports. Callers ask by [`Feature`], and only this file knows the signs.
//!
//! Two kinds of support cannot be told from a node's description. Raft asks for the kinds of log entry in a message of its own, and
//! a node that lacks a route answers 404. `docs/internals/formats/peers.md` lists those with their first releases.

use crate::cell::{CellIntroduction, JoinRequest};

/// Something that not every release has, or that a node may turn off. Each begins with its first release.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// 0.1.0: the source of a stream answers freshness probes. One without it would close the connection on a probe.
    Probes,
    /// 0.1.0: the replica accepts the list of voters.
    VoterLists,
    /// 0.1.0: the replica asks for the compression of large messages.
    Compression,
    /// 0.2.0: a replica keeps pages that arrive before `ImageBegin`, and a source sends only those of the coming image.
    ResumableImages,
    /// 0.2.0: the node knows hidden catalogue rows and local ids. A cluster of several cells requires it.
    Cells,
    /// 0.2.0: the replica is configured to follow parents, which accept no other.
    Parents,
    /// 0.2.0: the source accepts a parent's list of children.
    Children,
    /// 0.4.0: a source grants read leases, and a member waits for those of earlier leaders. A replica asks for a lease, not a stream.
    ReadLeases,
    /// 0.4.0: the member's SQL functions give corrected results, and it reports its clock.
    CorrectedResults,
    /// 0.5.0: the replica accepts the revoked tokens and a database's restrictions ahead of the transactions that followed them.
    Restrictions,
}

impl Feature {
    /// Returns the word by which each side of a stream lists the feature, in the header [`STREAM`](crate::headers::STREAM).
    const fn word(self) -> Option<&'static str> {
        Some(match self {
            Self::Probes => "asks",
            Self::VoterLists => "voters",
            Self::Compression => "zstd",
            Self::ResumableImages => "resumes",
            Self::Cells => "cells",
            Self::Parents => "child",
            Self::Children => "children",
            Self::ReadLeases => "lease",
            Self::Restrictions => "restrictions",
            Self::CorrectedResults => return None,
        })
    }

    /// Returns the value of that header.
    pub fn list(features: &[Self]) -> String {
        Vec::from_iter(features.iter().filter_map(|it| it.word())).join(", ")
    }

    /// Whether a value of that header has the feature.
    pub fn is_in(self, list: &str) -> bool {
        list.split(',').any(|it| Some(it.trim()) == self.word())
    }
}

impl CellIntroduction {
    /// Whether the member has a feature. Those of a stream are told only in its handshake.
    pub fn supports(&self, feature: Feature) -> bool {
        (feature == Feature::Cells && self.knows_cells)
            || (feature == Feature::ReadLeases && self.honours_leases)
            || (feature == Feature::CorrectedResults && self.clock.is_some())
    }
}

impl JoinRequest {
    /// Whether the node has a feature. Before it has joined, it tells only of [`Feature::Cells`].
    pub fn supports(&self, feature: Feature) -> bool {
        feature == Feature::Cells && self.knows_cells
    }
}
