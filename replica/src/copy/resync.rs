//! One attempt to resynchronise a database: send page hashes, and receive the differing pages into an [`ImageReceiver`].

use tidemark_engine::{AssemblyError, ImageReceiver, OldPages};
use tidemark_host::budget::{Permit, WaitingPool};
use tidemark_replication::stream::Pages;

/// An image counts as large after this many bytes.
const LARGE_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Resync {
    pub(crate) receiver: ImageReceiver,
    /// Whether the copy was damaged when its hashes were taken.
    pub(crate) was_damaged: bool,
    /// Whether pages that arrive before `ImageBegin` belong to this image. Otherwise they are left from a cancelled one.
    pub(crate) takes_early_pages: bool,
    pub(crate) received_bytes: usize,
    /// This bounds how many databases resynchronise at once.
    pub(crate) permit: Permit,
}

/// The state of an interrupted resync, kept so that the next attempt need not read any file again.
#[derive(Debug)]
pub(crate) struct PausedResync {
    pub(crate) receiver: ImageReceiver,
    /// The local pages and their hashes. Kept only for a damaged copy, because that does not change meanwhile.
    pub(crate) old: Option<OldPages>,
}

impl Resync {
    /// Stores received pages. A large image swaps its permit for one from `large`, so that small images need not wait for it.
    pub(crate) fn pages(
        &mut self,
        pages: &Pages,
        large: &WaitingPool,
    ) -> Result<(), AssemblyError> {
        if !self.takes_early_pages && !self.receiver.has_begun() {
            return Ok(());
        }
        for (page, image) in pages.iter() {
            self.receiver.receive(page, image)?;
            fail::fail_point!("replica::image_page");
        }
        self.received_bytes += pages.bytes();
        if self.received_bytes > LARGE_BYTES
            && !self.permit.is_of(large)
            && let Some(permit) = large.try_reserve(1)
        {
            self.permit = permit;
        }
        Ok(())
    }

    pub(crate) fn pause(self) -> PausedResync {
        let mut receiver = self.receiver;
        let old = self.was_damaged.then_some(receiver.take_old());
        PausedResync { receiver, old }
    }
}
