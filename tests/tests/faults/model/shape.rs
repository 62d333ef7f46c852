//! The nodes that a seed chooses.

use tidemark_tests::Seed;

#[derive(Debug)]
pub(super) struct Shape {
    /// The number of voters in each cell.
    pub(super) voters: Vec<usize>,
    /// For each replica, the value of its `--copies`.
    pub(super) replicas: Vec<&'static str>,
    pub(super) has_backups: bool,
}

impl Shape {
    /// An even seed has one cell, and an odd seed has two.
    pub(super) fn of(seed: Seed) -> Self {
        let mut random = seed.stream(0);
        let (voters, replicas) = if seed.number().is_multiple_of(2) {
            let voters = if random.u32(..5) == 0 { 1 } else { 3 };
            (vec![voters], vec!["all"; random.usize(1..=2)])
        } else {
            let voters = [[1, 1], [1, 1], [1, 1], [3, 1], [1, 3]][random.usize(..5)];
            (voters.into(), vec!["all", "asked"])
        };
        Self {
            voters,
            replicas,
            has_backups: random.bool(),
        }
    }

    /// Returns each voter's cell, and its place among that cell's voters.
    pub(super) fn places(&self) -> Vec<(usize, usize)> {
        let of_cell = |(cell, voters): (usize, &usize)| (0..*voters).map(move |at| (cell, at));
        self.voters.iter().enumerate().flat_map(of_cell).collect()
    }
}
