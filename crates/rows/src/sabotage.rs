//! Deliberate bugs that this crate's tests inject, to check that the tests detect them. Only test builds have them.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    IgnoresOverflowPages,
    SkipsUnwrittenPages,
    RemembersFreedPages,
    ReadsOnlyLeaves,
    PairsOnlyNeighbours,
    TakesNullAsKey,
    NeverResets,
    HidesRenames,
    ShowsInternalTables,
}

#[cfg(test)]
thread_local! {
    pub(crate) static INJECTED: std::cell::Cell<Option<Fault>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(crate) fn is_injected(fault: Fault) -> bool {
    INJECTED.get() == Some(fault)
}

#[cfg(not(test))]
pub(crate) fn is_injected(_: Fault) -> bool {
    false
}
