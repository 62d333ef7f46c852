//! Reads pages directly from the file of a copy that is closed, because it is idle or its content is at no known position.

use tidemark_engine::{OldPages, PageError, PageSource, page_hash};
use tidemark_host::{DiskFile, DiskPath, if_exists};
use tidemark_protocol::{PAGE_SIZE, PageNo};

/// The engine's name for a database's main file.
pub(crate) const MAIN_FILE: &str = "main.db";

/// The pages of the closed database in `directory`. Those that only its WAL holds will be sent again.
pub(crate) fn of_file(directory: &DiskPath) -> Result<OldPages, PageError> {
    let Some(mut file) = if_exists(directory.join(MAIN_FILE).open())?.map(MainFile) else {
        return Ok(OldPages::default());
    };
    let page_count = u32::try_from(file.0.size()? / PAGE_SIZE as u64)?;
    let mut image = [0; PAGE_SIZE];
    let mut hashes = Vec::with_capacity(page_count as usize);
    for page in (1..=page_count).map(PageNo) {
        file.read(page, &mut image)?;
        hashes.push(page_hash(page, &image));
    }
    Ok(OldPages::new(file, hashes))
}

#[derive(Debug)]
struct MainFile(DiskFile);

impl PageSource for MainFile {
    fn read(&mut self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), PageError> {
        let offset = u64::from(page.0.saturating_sub(1)) * PAGE_SIZE as u64;
        Ok(self.0.read_exact_at(into, offset)?)
    }
}
