//! Charges each encoder's table definitions to the node's memory budget.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use tidemark_host::budget::{Holder, Reservation};
use tidemark_protocol::layout::Layout;
use tidemark_protocol::{DatabaseId, Failure, LocalId};
use tidemark_rows::{Decoder, Layouts, layout_bytes};

use super::context::{Context, overloaded};

/// The error message for a table layout that exceeds the memory budget.
const NO_MEMORY: &str =
    "this node has no memory for the definitions of so many tables: try again, or another node";

/// Provides table layouts to one encoder, and charges them to the memory budget.
pub(super) struct CountedLayouts {
    memory: Mutex<Reservation>,
    has_grown: AtomicBool,
}

impl CountedLayouts {
    pub(super) fn new(context: &Context, database: DatabaseId) -> Arc<Self> {
        let holder = Holder::of(LocalId::first(database));
        Arc::new(Self {
            memory: Mutex::new(Reservation::empty(context.table_bytes.clone(), holder)),
            has_grown: AtomicBool::new(false),
        })
    }

    /// Releases the memory reserved for layouts that `decoder` no longer uses.
    pub(super) fn keep_only(&self, decoder: &Decoder) {
        if self.has_grown.swap(false, Relaxed) {
            let kept: usize = decoder
                .tables()
                .map(|it| layout_bytes(&it.sql, &it.layout))
                .sum();
            let mut memory = self.memory.lock();
            let released = memory.amount().saturating_sub(kept);
            memory.shrink(released);
        }
    }
}

impl Layouts for CountedLayouts {
    fn layout(&self, name: &str, sql: &str) -> Result<Layout, String> {
        tidemark_engine::table_layout(name, sql)
    }

    fn reserve(&self, sql: &str, layout: &Layout) -> Result<(), Failure> {
        self.has_grown.store(true, Relaxed);
        let fits = self.memory.lock().try_grow(layout_bytes(sql, layout));
        fits.then_some(())
            .ok_or_else(|| overloaded(NO_MEMORY.to_owned()))
    }
}
