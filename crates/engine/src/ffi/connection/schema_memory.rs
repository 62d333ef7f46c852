//! Counts the parsed schema of a connection in the node's budget.
//!
//! Each connection has its own, and thousands of tables take tens of megabytes. While it is read, it counts as a statement's memory,
//! and may be refused. Afterwards the sum of all schemas decides how many databases stay open.
//!
//! Measuring walks the whole schema, so it is done only after a statement was compiled, and not too often.

use std::time::Instant;

use libsql_ffi as c;
use tidemark_host::budget::{Budget, Holder, Reservation};

use super::Connection;

/// The time between two measurements is at least this many times as long as one takes.
const REST: u32 = 50;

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
    /// To be called once the schema was read, and whenever it may have changed.
    #[cold]
    pub(crate) fn measure_schema(&self) {
        let Some(charge) = &self.charge else {
            return;
        };
        let (began, mut memory) = (Instant::now(), charge.schema.borrow_mut());
        if began < memory.next_measurement {
            return;
        }
        self.context.has_compiled.set(false);
        let bytes = self.status_bytes(c::SQLITE_DBSTATUS_SCHEMA_USED);
        let pool = &charge.budget.schema_bytes;
        memory.reserved = pool.reserve_anyway(charge.files.holder(), bytes);
        memory.next_measurement = began + began.elapsed() * REST;
    }

    /// Returns the size of the pool for all schemas, if this one alone is larger.
    pub(crate) fn exceeded_schema_limit(&self) -> Option<usize> {
        let charge = self.charge.as_ref()?;
        let limit = charge.budget.schema_bytes.size();
        if self.schema_bytes() > limit {
            // A part may have been dropped since.
            charge.schema.borrow_mut().next_measurement = Instant::now();
        }
        self.measure_schema();
        (self.schema_bytes() > limit).then_some(limit)
    }

    /// Returns the bytes of the schema, as they were last measured.
    pub(crate) fn schema_bytes(&self) -> usize {
        self.charge
            .as_ref()
            .map_or(0, |it| it.schema.borrow().reserved.amount())
    }
}
