//! Reads and writes in each region, while all replicas hold a lease.

use std::time::{Duration, Instant};

use tidemark_tests::{Api, Cells, Place};

use super::{GLOBAL, READ, SESSION, WRITE, api, is_local, leader, percentiles};
use crate::table::Table;
use crate::world::{self, HOME};

/// A region's node and times. In each pair, the first is of writes to [`SESSION`], and the second of writes to [`GLOBAL`].
struct Region {
    place: Place,
    node: Api,
    writes: [Vec<Duration>; 2],
    /// The reads of [`GLOBAL`] that follow those writes.
    reads: [Vec<Duration>; 2],
    forwarded: usize,
}

pub(super) async fn run(cells: &Cells, writes: usize) -> anyhow::Result<()> {
    let away = world::places()?.into_iter().zip(&cells.replicas);
    let all = away.chain([(Place::near(HOME), leader(cells).await)]);
    let mut regions = Vec::from_iter(all.map(|(place, node)| Region {
        place,
        node: api(node),
        writes: Default::default(),
        reads: Default::default(),
        forwarded: 0,
    }));
    regions.sort_by_key(|region| region.place.link.delay);

    let mut value = 0_u64;
    for writer in (0..regions.len()).cycle().take(writes * regions.len()) {
        for (at, database) in [SESSION, GLOBAL].into_iter().enumerate() {
            let begun = Instant::now();
            regions[writer].node.query(database, WRITE).ok().await;
            regions[writer].writes[at].push(begun.elapsed());
            value += u64::from(database == GLOBAL);
            // The farthest region reads first, because it has had the least time to apply the write.
            for region in regions.iter_mut().rev() {
                let (name, begun) = (region.place.region, Instant::now());
                let read = region.node.query(GLOBAL, READ).ok().await;
                region.reads[at].push(begun.elapsed());
                region.forwarded += usize::from(name != HOME && !is_local(&read));
                anyhow::ensure!(read.rows()[0]["value"] == value, "{name} missed a write");
            }
        }
    }

    let table = Table::begin(
        "region | round trip, ms | read, p50 | p99 | right after a write, p50 | p99 | reads forwarded | \
         write under `session`, p50 | p99 | under `global`, p50 | p99",
    );
    for region in regions {
        let [reads, writes] = [region.reads, region.writes].map(|pair| {
            pair.map(|mut it| percentiles(&mut it, &[50, 99]))
                .join(" | ")
        });
        let (name, forwarded) = (region.place.region, region.forwarded);
        let round_trip = (region.place.link.delay * 2).as_millis();
        println!("| {name} | {round_trip} | {reads} | {forwarded} | {writes} |");
    }
    table.end()
}
