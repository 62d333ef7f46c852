//! The metrics of copies on demand. A replica shows most of them only once it can have such copies.

use std::sync::Weak;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::counter::Counter;
use tidemark_host::Scrape;

use super::table::OnDemandCopy;
use crate::state::ReplicaState;

#[derive(Debug, Default)]
pub(crate) struct DemandCounters {
    pub(super) fetched: Counter,
    pub(super) evicted: Counter,
    pub(super) no_room: Counter,
    pub(super) failed_lookups: Counter,
}

#[derive(Debug)]
pub(crate) struct DemandCollector(pub(crate) Weak<ReplicaState>);

impl Collector for DemandCollector {
    fn encode(&self, encoder: DescriptorEncoder) -> std::fmt::Result {
        let Some(state) = self.0.upgrade() else {
            return Ok(());
        };
        let mut out = Scrape::new(encoder, "tidemark_replica");
        let age = (!state.own.holds_catalogue).then(|| state.demand.settings.age.get().as_secs());
        let help = "Time since the leader confirmed the cluster settings; 0 with --copies all";
        out.float("settings_age_seconds", help, age.unwrap_or(0) as f64)?;
        if !state.demand.is_loaded() {
            return Ok(());
        }
        let counters = &state.metrics().demand;
        #[rustfmt::skip]
        let counters = [
            ("copies_fetched", "Copies that were fetched on demand, or followed again", &counters.fetched),
            ("copies_evicted", "Copies that were removed for room", &counters.evicted),
            ("copies_without_room", "Times that the budget had no room for a copy", &counters.no_room),
            ("lookup_failures", "Look-ups of a database that got no usable answer", &counters.failed_lookups),
        ];
        for (name, help, counter) in counters {
            out.put(name, help, counter)?;
        }
        let table = state.demand.table.read();
        let count =
            |test: fn(&&OnDemandCopy) -> bool| Some(table.all().filter(test).count() as u64);
        let pinned = table
            .all()
            .filter(|held| held.is_unevictable())
            .map(OnDemandCopy::bytes);
        #[rustfmt::skip]
        let gauges = [
            ("copies_serving", "Copies on demand that answer reads", count(|held| held.serves())),
            ("copies_paused", "Copies on demand that are not followed", count(|held| held.followed.is_none())),
            ("copies_bytes", "Bytes of the copies on demand", Some(table.bytes())),
            ("copies_pinned_bytes", "Bytes of the copies that pins and children keep", Some(pinned.sum())),
            ("copies_budget_bytes", "The most bytes for copies on demand", state.config.copies_disk),
        ];
        for (name, help, value) in gauges {
            if let Some(value) = value {
                out.float(name, help, value as f64)?;
            }
        }
        Ok(())
    }
}
