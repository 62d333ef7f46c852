//! At a move's target cell: collects the pages of one round of copying into a transaction that catches the copy up.

use bytes::Bytes;
use tidemark_consensus::EncodedTable;
use tidemark_engine::{Database, Spill, page_hash};
use tidemark_host::DiskPath;
use tidemark_protocol::transaction::RECORD_BYTES_MAX;
use tidemark_protocol::{
    Failure, LocalId, PAGE_SIZE, PageNo, Position, StateChecksum, Transaction, TransactionBuilder,
    TransactionHeader,
};
use tidemark_replication::stream::SourceMessage;

use crate::copies::unreadable;
use crate::frame::malformed;

/// The most pages that a database can have and still move, because the initial copy is a single transaction.
pub(crate) const PAGES_MAX: usize = RECORD_BYTES_MAX / (4 + PAGE_SIZE);

/// The pages received since the last commit. They are kept when a response breaks off, so the next one can resume. All mutating
/// methods block.
#[derive(Debug)]
pub(crate) struct ReceivedPages {
    database: LocalId,
    directory: DiskPath,
    /// The committed state of the copy.
    pub(crate) base: Position,
    /// The page hashes at `base`, updated with the pages received.
    pub(crate) hashes: Vec<u64>,
    pages: TransactionBuilder,
    /// The position and the page count of the newest image.
    image: Option<(Position, u32)>,
}

impl ReceivedPages {
    pub(crate) fn new(copy: &Database, directory: DiskPath) -> Result<Self, Failure> {
        let mut snapshot = copy.snapshot().map_err(unreadable)?;
        // Always include page 1: a transaction needs at least one page, even if only the position has advanced.
        let (mut pages, mut first) = (TransactionBuilder::new(), [0; PAGE_SIZE]);
        snapshot.page(PageNo(1), &mut first).map_err(unreadable)?;
        pages.push(PageNo(1), &first);
        Ok(Self {
            database: copy.id(),
            directory,
            base: snapshot.position(),
            hashes: snapshot.known_hashes(),
            pages,
            image: None,
        })
    }

    /// Processes one message of a database image.
    pub(crate) fn take(&mut self, message: &Bytes) -> Result<(), Failure> {
        let message = SourceMessage::decode(message).map_err(malformed)?;
        if let SourceMessage::ImageBegin {
            position,
            page_count,
            ..
        } = message
        {
            check_size(page_count)?;
            self.image = Some((position, page_count));
        } else if let SourceMessage::Pages { pages, .. } = message {
            pages
                .iter()
                .try_for_each(|(page, image)| self.add(page, image))?;
        }
        Ok(())
    }

    fn add(&mut self, page: PageNo, image: &[u8; PAGE_SIZE]) -> Result<(), Failure> {
        check_size(page.0)?;
        if self.pages.is_in_memory() && self.pages.byte_count() > Spill::UNRESERVED_BYTES_MAX {
            let file = Spill::new(&self.directory).map_err(no_room)?;
            self.pages.keep_in(Box::new(file)).map_err(no_room)?;
        }
        match page {
            PageNo(1) => self.pages.replace(0, image).map_err(no_room)?,
            _ => self.pages.try_push(page, image).map_err(no_room)?,
        }
        let number = page.0 as usize;
        self.hashes.resize(self.hashes.len().max(number), 0);
        self.hashes[number - 1] = page_hash(page, image);
        Ok(())
    }

    /// Builds the transaction from the received pages. Returns `None` if the copy is already at the source's position.
    ///
    /// It verifies the checksum first, because committing wrong pages would corrupt the copy on every voter.
    pub(crate) fn finish(
        self,
        requests: &Bytes,
        now_ms: u64,
    ) -> Result<Option<Transaction>, Failure> {
        let (next, pages_after) = self.image.ok_or_else(|| malformed("it has no image"))?;
        let hashes = self.hashes.iter().take(pages_after as usize);
        if StateChecksum::of(hashes) != next.checksum {
            return Err(malformed(format!("its pages are not those of {next}")));
        }
        if next == self.base {
            return Ok(None);
        }
        if self.base.reached(&next) {
            return Err(malformed(format!(
                "it leads from {} back to {next}",
                self.base
            )));
        }
        EncodedTable::check(requests.clone())
            .ok_or_else(|| malformed("it has no request table"))?;
        let header = TransactionHeader {
            database: self.database,
            base: self.base,
            next,
            request: None,
            proposed_at_ms: now_ms,
            pages_after,
        };
        self.pages
            .finish_with(header, requests)
            .map(Some)
            .map_err(no_room)
    }
}

pub(crate) fn check_size(pages: u32) -> Result<(), Failure> {
    if pages as usize <= PAGES_MAX {
        return Ok(());
    }
    let text = format!(
        "the database has more than {} bytes, which is the most that can move: export it and import it in parts",
        PAGES_MAX * PAGE_SIZE
    );
    Err(Failure::too_large(text))
}

fn no_room(error: impl std::fmt::Display) -> Failure {
    Failure::too_large(format!("the target cannot keep the pages: {error}"))
}
