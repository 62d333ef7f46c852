//! Metrics with the label `database`. A node keeps them for a limited number of databases.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::metrics::family::Family;
use tidemark_protocol::LocalId;

/// The most databases that have a metric of their own.
pub const METERED_DATABASES_MAX: usize = 64;

/// A metric family with one series per database, for the first `METERED_DATABASES_MAX` databases that claim one.
#[derive(Debug, Default)]
pub struct DatabaseMetrics<M: Default> {
    pub family: Family<[(&'static str, String); 1], M>,
    /// The reference count of each database's metric. A copy may still be closing when its successor opens.
    claims: Mutex<HashMap<LocalId, u32>>,
}

/// A handle to one database's metric. The metric is removed when its last handle is dropped.
#[derive(Debug)]
pub struct MetricClaim<M: Default> {
    pub metric: M,
    of: Arc<DatabaseMetrics<M>>,
    database: LocalId,
}

impl<M: Default + Clone> DatabaseMetrics<M> {
    /// Returns a handle to the database's metric, or `None` if too many other databases have one.
    pub fn claim(self: &Arc<Self>, database: LocalId) -> Option<MetricClaim<M>> {
        let mut claims = self.claims.lock();
        if !claims.contains_key(&database) && claims.len() >= METERED_DATABASES_MAX {
            return None;
        }
        *claims.entry(database).or_default() += 1;
        let label = [("database", database.to_string())];
        Some(MetricClaim {
            metric: self.family.get_or_create_owned(&label),
            of: Arc::clone(self),
            database,
        })
    }
}

impl<M: Default> Drop for MetricClaim<M> {
    fn drop(&mut self) {
        let mut claims = self.of.claims.lock();
        let count = claims.entry(self.database).and_modify(|count| *count -= 1);
        if *count.or_default() == 0 {
            claims.remove(&self.database);
            self.of
                .family
                .remove(&[("database", self.database.to_string())]);
        }
    }
}
