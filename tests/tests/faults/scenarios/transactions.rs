//! Leaders fail while transactions are open or committing.

use tidemark_tests::{Fault, Layout, Load};

use super::{PATIENCE, PROGRESS, hit_leaders, rounds, with_load};

/// Transactions must be atomic and isolated, with no other write between their read and their write. The next leader must report the
/// true outcome of a retried COMMIT.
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
    let (mut cell, mut workload, mut random) = with_load(test, layout, load).await;
    for fault in [Fault::Kill, Fault::Isolate] {
        let hits = (fault, rounds(1), PROGRESS);
        hit_leaders(&mut cell, &mut workload, &mut random, hits).await;
    }
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}
