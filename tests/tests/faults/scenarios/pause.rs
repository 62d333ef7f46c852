//! A leader is paused, as by a debugger or a hypervisor, and resumes after another was elected.

use tidemark_tests::{Cell, Fault, Layout, Load, Seed, Workload};

use super::{PATIENCE, PROGRESS, hit_leaders, rounds};
use crate::node_program;

/// Half of the readers make strong reads. Some of those should reach the old leader just as it resumes.
const READERS: u32 = 48;

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_stood_still_while_another_led_answers_nothing_old() {
    let test = "leader_that_stood_still_while_another_led_answers_nothing_old";
    let seed = Seed::of(test);
    let mut random = seed.stream(0);
    let mut cell = Cell::of(node_program(), Layout::default()).await;
    let load = Load {
        readers: READERS,
        ..Load::default()
    };
    let mut workload = Workload::start(&cell, seed, load).await;
    let stops = (Fault::Freeze, rounds(3), PROGRESS);
    hit_leaders(&mut cell, &mut workload, &mut random, stops).await;
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}
