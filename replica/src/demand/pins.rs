//! Fetches the databases that `--pin` selects: by name, by UUID, or by a name prefix followed by `*`.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use tidemark_directory::NAMES_PATH;
use tidemark_host::{Backoff, Deadline};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{CatalogueEntry, Failure};

use super::lookup::{LOOKUP_TIMEOUT, LOOKUPS_MAX, RETRY_PAUSE, directory, fetch};
use super::placing::FetchPolicy;
use super::table::OnDemandCopy;
use super::upkeep::lookup_interval;
use crate::state::ReplicaState;

pub(super) fn is_pinned(pins: &[String], entry: &CatalogueEntry) -> bool {
    pins.iter().any(|pin| match pin.strip_suffix('*') {
        Some(prefix) => entry.name.starts_with(prefix),
        None => *pin == entry.name || pin.parse().ok() == Some(entry.uuid),
    })
}

/// Looks the pins up periodically, because matching databases may be created later.
pub(super) async fn poll_pins(state: &Arc<ReplicaState>) -> ! {
    let every = lookup_interval(state);
    let mut backoff = Backoff::new(RETRY_PAUSE.min(every), every);
    while !state.config.pins.is_empty() {
        let mut has_failed = false;
        for pin in &state.config.pins {
            if let Err(failure) = fetch_pin(state, pin).await {
                tracing::warn!(pin, %failure, "pinned databases cannot be looked up");
                has_failed = true;
            }
        }
        let pause = if has_failed {
            backoff.pause()
        } else {
            backoff.reset();
            every
        };
        tokio::time::sleep(pause).await;
    }
    std::future::pending().await
}

/// Fetches the databases that match a pin. Continues after a failed fetch, and returns the first failure.
async fn fetch_pin(state: &Arc<ReplicaState>, pin: &str) -> Result<(), Failure> {
    let Some(prefix) = pin.strip_suffix('*') else {
        return fetch_missing(state, pin.to_owned()).await;
    };
    let (mut after, mut outcome) = (String::new(), Ok(()));
    loop {
        let path = format!("{NAMES_PATH}?prefix={prefix}&after={after}");
        let names: Vec<String> = directory(state)
            .get(CellId::HOME, &path, Deadline::after(LOOKUP_TIMEOUT))
            .await?;
        let Some(last) = names.last() else {
            return outcome;
        };
        after.clone_from(last);
        let mut fetches = stream::iter(names)
            .map(|name| fetch_missing(state, name))
            .buffer_unordered(LOOKUPS_MAX);
        while let Some(fetched) = fetches.next().await {
            outcome = outcome.and(fetched);
        }
    }
}

async fn fetch_missing(state: &Arc<ReplicaState>, name: String) -> Result<(), Failure> {
    let is_listed = state
        .catalogue()
        .is_some_and(|catalogue| catalogue.find(&name).is_some());
    if is_listed
        || state
            .demand
            .table
            .read()
            .find(&name)
            .is_some_and(OnDemandCopy::is_active)
    {
        return Ok(());
    }
    fetch(state, &name, |_| FetchPolicy::Always).await.map(drop)
}
