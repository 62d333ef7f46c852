//! Charges each connection's parsed schema to the node's memory budget.
//!
//! A schema with thousands of tables takes tens of megabytes per connection. Loading it is charged to the running statement, and can
//! fail for lack of memory. If all loaded schemas together exceed their limit, fewer idle connections are kept open.
//!
//! Measuring walks the whole schema, so it is rate-limited, and done only after a statement was compiled.

use std::time::Instant;

use tidemark_host::budget::{Budget, Holder, Reservation};
use tidemark_libsql as c;

use super::{Charge, Connection};

/// The time between two measurements is at least this many times as long as one takes.
const INTERVAL_FACTOR: u32 = 50;

#[derive(Debug)]
pub(super) struct SchemaMemory {
    reserved: Reservation,
    next_measurement: Instant,
}

impl SchemaMemory {
    pub(super) fn new(budget: &Budget, holder: Holder) -> Self {
        Self {
            reserved: Reservation::empty(budget.schema_bytes.clone(), holder),
            next_measurement: Instant::now(),
        }
    }
}

impl Connection {
    /// Measures the schema's memory, unless it was measured recently. Call whenever the schema may have changed.
    #[cold]
    pub(super) fn measure_schema(&self) {
        let is_due = |it: &Charge| it.schema.borrow().next_measurement <= Instant::now();
        if self.charge.as_ref().is_some_and(is_due) {
            self.measure_schema_now();
        }
    }

    /// Measures the memory of the parsed schema, charges it to the budget, and returns it in bytes.
    #[cold]
    pub(crate) fn measure_schema_now(&self) -> usize {
        let Some(charge) = &self.charge else {
            return 0;
        };
        let (began, mut memory) = (Instant::now(), charge.schema.borrow_mut());
        self.context.has_compiled.set(false);
        let bytes = self.status_bytes(c::SQLITE_DBSTATUS_SCHEMA_USED);
        let pool = &charge.budget.schema_bytes;
        memory.reserved = pool.reserve_anyway(charge.holder, bytes);
        memory.next_measurement = began + began.elapsed() * INTERVAL_FACTOR;
        bytes
    }

    /// Whether anything was compiled since the schema was measured. Nothing else makes it grow.
    pub(crate) fn has_compiled(&self) -> bool {
        self.context.has_compiled.get()
    }

    /// Returns the size of the pool for all schemas.
    pub(crate) fn schema_bytes_max(&self) -> usize {
        self.charge
            .as_ref()
            .map_or(usize::MAX, |it| it.budget.schema_bytes.size())
    }

    /// Returns the bytes of the schema, as they were last measured.
    pub(crate) fn schema_bytes(&self) -> usize {
        self.charge
            .as_ref()
            .map_or(0, |it| it.schema.borrow().reserved.amount())
    }
}
