//! One resynchronisation of one database: hashes out, the pages that differ in, a fresh file.
//!
//! The engine builds the file ([`Assembly`]). This checks that the parts of the image come in their order.

use std::path::Path;

use tidemark_engine::{Assembled, Assembly, AssemblyError, OldPages};
use tidemark_protocol::{DatabaseId, Position};
use tidemark_replication::stream::Pages;
use tokio::sync::OwnedSemaphorePermit;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ResyncError {
    /// The source sent a part of an image out of order.
    #[error("unexpected {0} of an image")]
    Unexpected(&'static str),
    #[error(transparent)]
    Assembly(#[from] AssemblyError),
}

impl ResyncError {
    /// Whether the source broke the protocol. Otherwise the files here are to blame.
    pub(crate) fn is_of_source(&self) -> bool {
        match self {
            Self::Unexpected(_) => true,
            Self::Assembly(error) => error.blames_the_peer(),
        }
    }
}

/// One resynchronisation, from the hashes to the complete file.
#[derive(Debug)]
pub(crate) struct Resync {
    database: DatabaseId,
    /// The assembly takes these when the image begins.
    old: OldPages,
    assembly: Option<Assembly>,
    /// This bounds how many databases resynchronise at once.
    _permit: OwnedSemaphorePermit,
}

impl Resync {
    pub(crate) fn new(database: DatabaseId, old: OldPages, permit: OwnedSemaphorePermit) -> Self {
        Self {
            database,
            old,
            assembly: None,
            _permit: permit,
        }
    }

    pub(crate) fn image(
        &mut self,
        directory: &Path,
        position: Position,
        page_count: u32,
    ) -> Result<(), ResyncError> {
        if self.has_begun() {
            return Err(ResyncError::Unexpected("begin"));
        }
        let old = std::mem::take(&mut self.old);
        let assembly = Assembly::begin(self.database, directory, old, position, page_count)?;
        self.assembly = Some(assembly);
        Ok(())
    }

    /// Whether the image has begun. Parts that come before that are of an earlier one that was given up.
    pub(crate) fn has_begun(&self) -> bool {
        self.assembly.is_some()
    }

    /// Takes pages of the image, if it has begun.
    pub(crate) fn pages(&mut self, pages: &Pages) -> Result<(), ResyncError> {
        if let Some(assembly) = &mut self.assembly {
            for (page, image) in pages.iter() {
                assembly.receive(page, image)?;
                fail::fail_point!("replica::image_page");
            }
        }
        Ok(())
    }

    /// Makes the complete image durable. A slow disk takes long for that; the old file is read meanwhile.
    pub(crate) fn finish(self) -> Result<Assembled, ResyncError> {
        let assembly = self.assembly.ok_or(ResyncError::Unexpected("end"))?;
        Ok(assembly.finish()?)
    }
}
