//! A request to change a link, or all links of a region.

use std::num::NonZeroU64;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};
use tidemark_protocol::Region;

use crate::link::{Direction, Link};

/// Longest delay and jitter.
pub(super) const DELAY_MAX: Duration = Duration::from_secs(60);

/// The settings to change. `C` describes the cut: [`LinkCut`] or [`RegionCut`].
#[derive(Clone, Copy, PartialEq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change<C> {
    /// One-way delay.
    #[serde(default)]
    pub delay_ms: Option<f64>,
    /// The maximum random extra delay.
    #[serde(default)]
    pub jitter_ms: Option<f64>,
    /// The bandwidth in each direction. `null`: unlimited.
    #[serde(default, deserialize_with = "given")]
    pub bytes_per_second: Option<Option<NonZeroU64>>,
    /// The directions to cut. The other directions are opened.
    #[serde(default = "Option::default")]
    pub cut: Option<C>,
}

/// The directions of a link that let nothing through.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkCut {
    /// Both directions are open.
    #[default]
    None,
    /// Traffic to the target is blocked.
    ToTarget,
    /// Traffic from the target is blocked.
    FromTarget,
    /// Both directions are blocked.
    Both,
}

/// The directions of a region's links that let nothing through.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RegionCut {
    /// Both directions are open.
    #[default]
    None,
    /// Traffic into the region is blocked. Outbound traffic still passes.
    In,
    /// Traffic out of the region is blocked. Inbound traffic still passes.
    Out,
    /// The region is isolated.
    Both,
}

/// A link cannot be shown or changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// There is no such link.
    #[error("there is no link '{name}'")]
    NoLink {
        /// The requested name.
        name: String,
    },
    /// No link starts or ends in the region.
    #[error("no link joins region {region}")]
    NoRegion {
        /// The requested region.
        region: Region,
    },
    /// The region's name is invalid.
    #[error(transparent)]
    Region(#[from] tidemark_protocol::id::RegionError),
    /// The request body is not valid JSON for a change.
    #[error("the change cannot be understood")]
    Body(#[from] serde_json::Error),
    /// A delay or jitter is negative or exceeds the limit.
    #[error("{field} is {got}, expected 0 to {max}", max = DELAY_MAX.as_millis())]
    OutOfRange {
        /// The name of the field.
        field: &'static str,
        /// The requested value.
        got: f64,
    },
}

impl<C> Change<C> {
    /// Returns `base` with this change applied.
    pub(super) fn apply_to(&self, base: Link) -> Result<Link, ChangeError> {
        let time = |field, given: Option<f64>, otherwise| match given {
            None => Ok(otherwise),
            Some(ms) => Duration::try_from_secs_f64(ms / 1000.0)
                .ok()
                .filter(|time| *time <= DELAY_MAX)
                .ok_or(ChangeError::OutOfRange { field, got: ms }),
        };
        Ok(Link {
            delay: time("delay_ms", self.delay_ms, base.delay)?,
            jitter: time("jitter_ms", self.jitter_ms, base.jitter)?,
            bytes_per_second: self.bytes_per_second.unwrap_or(base.bytes_per_second),
        })
    }
}

impl Change<RegionCut> {
    /// Converts a region's change into the change for one of its links. `starts_there`: the link starts in the region.
    pub(super) fn of_link(&self, starts_there: bool) -> Change<LinkCut> {
        let Self {
            delay_ms,
            jitter_ms,
            bytes_per_second,
            cut,
        } = *self;
        let cut = cut.map(|cut| match (cut, starts_there) {
            (RegionCut::None, _) => LinkCut::None,
            (RegionCut::Both, _) => LinkCut::Both,
            (RegionCut::Out, true) | (RegionCut::In, false) => LinkCut::ToTarget,
            (RegionCut::In, true) | (RegionCut::Out, false) => LinkCut::FromTarget,
        });
        Change {
            delay_ms,
            jitter_ms,
            bytes_per_second,
            cut,
        }
    }
}

impl LinkCut {
    pub(super) fn of(to_target: bool, from_target: bool) -> Self {
        match (to_target, from_target) {
            (false, false) => Self::None,
            (true, false) => Self::ToTarget,
            (false, true) => Self::FromTarget,
            (true, true) => Self::Both,
        }
    }

    pub(super) fn directions(self) -> [(Direction, bool); 2] {
        [
            (
                Direction::ToTarget,
                matches!(self, Self::ToTarget | Self::Both),
            ),
            (
                Direction::FromTarget,
                matches!(self, Self::FromTarget | Self::Both),
            ),
        ]
    }
}

/// Distinguishes an explicit `null` from a missing field.
fn given<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<NonZeroU64>>, D::Error> {
    Option::deserialize(from).map(Some)
}
