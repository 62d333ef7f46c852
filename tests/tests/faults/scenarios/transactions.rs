//! Leaders lost with transactions open, and with some on their way into the log.

use tidemark_tests::{Fault, Layout, Load};

use super::{PATIENCE, PROGRESS, at_such_work, hit_leaders, rounds};

/// None may be committed by halves, seen before its end, or overtaken between what it read and what it wrote; and whoever
/// asks what became of a COMMIT is told the truth by the successor.
#[tokio::test(flavor = "multi_thread")]
async fn transactions_that_stay_open_are_whole_and_alone_whoever_leads() {
    let test = "transactions_that_stay_open_are_whole_and_alone_whoever_leads";
    let load = Load {
        writers: 8,
        transactors: 8,
        ..Load::default()
    };
    let layout = Layout {
        relays: true,
        ..Layout::default()
    };
    let (mut cell, mut workload, mut random) = at_such_work(test, layout, load).await;
    for fault in [Fault::Kill, Fault::Isolate] {
        let hits = (fault, rounds(1), PROGRESS);
        hit_leaders(&mut cell, &mut workload, &mut random, hits).await;
    }
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}
