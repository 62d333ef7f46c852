//! Decides which programs run on which routes in one round.

use fastrand::Rng;

use crate::paths::{Path, Route, Site};
use crate::program::Program;
use crate::programs::{Kind, Script};

/// Which combinations of programs and routes a round runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Extent {
    /// Every program on every path, at one of the two nodes. The long and the large program run on one route each.
    Gate,
    /// Like `Gate`, but the long and the large program run on four routes each. Four successive seeds cover all routes.
    ByHand,
    /// Every program on every route.
    Everything,
}

/// A program on a route.
pub(crate) struct Job {
    /// The seed of its round.
    pub(crate) seed: u64,
    pub(crate) route: Route,
    kind: Kind,
}

impl Job {
    /// Returns its name, such as `pragmas/shell/replica`.
    pub(crate) fn label(&self) -> String {
        let Route { path, site } = self.route;
        format!("{}/{path:?}/{site:?}", self.kind.name()).to_lowercase()
    }

    /// Makes its program, which depends on nothing but the seed and the label.
    pub(crate) fn program(&self) -> anyhow::Result<Program> {
        let mix = |seed: u64, byte: u8| Rng::with_seed(seed ^ u64::from(byte)).u64(..);
        let seed = self.label().bytes().fold(self.seed, mix);
        self.kind.program(Rng::with_seed(seed))
    }
}

/// Returns the jobs of a round, the longest first.
pub(crate) fn round(seed: u64, extent: Extent) -> anyhow::Result<Vec<Job>> {
    let at = |site| Path::ALL.map(|path| Route { path, site });
    let routes = [at(Site::Leader), at(Site::Replica)].concat();
    let turn = usize::from(seed.to_le_bytes()[0]);
    let mut jobs = Vec::new();
    let mut add = |kind: &Kind, route| {
        let kind = kind.clone();
        jobs.push(Job { seed, route, kind });
    };

    let count = match extent {
        Extent::Gate => 1,
        Extent::ByHand => 4,
        Extent::Everything => routes.len(),
    };
    for (offset, kind) in [(0, Kind::Long), (6, Kind::Large)] {
        // The shell waits for each statement, so 50,000 of them take too long for CI.
        let fits = |route: &&Route| extent != Extent::Gate || route.path != Path::Shell;
        let turns = routes.iter().cycle().skip(turn * count + offset);
        for &route in turns.filter(fits).take(count) {
            add(&kind, route);
        }
    }

    let mut kinds = vec![
        Kind::Repeated,
        Kind::Alterations,
        Kind::Functions,
        Kind::Pragmas,
        Kind::Modules,
    ];
    kinds.extend(Script::all()?.into_iter().map(Kind::Script));
    for (number, kind) in kinds.iter().enumerate() {
        for (index, path) in Path::ALL.into_iter().enumerate() {
            for (side, site) in [Site::Leader, Site::Replica].into_iter().enumerate() {
                let is_due = extent == Extent::Everything || (turn + number + index) % 2 == side;
                if is_due && kind.runs_on(path) {
                    add(kind, Route { path, site });
                }
            }
        }
    }
    for route in routes {
        add(&Kind::Random, route);
    }
    Ok(jobs)
}
