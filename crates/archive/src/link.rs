//! A link is a small file that a branch has instead of a first image. It points to the *origin*: the parent database's state at which
//! the branch was created.
//!
//! The parent's history is in a sibling folder, and may itself begin with a link. The caller must not prune the origin until
//! [`Link::detach`] has replaced the link with a synced and verified image. If a crash leaves both files, the image is used.

use std::io::ErrorKind;

use bytes::{Buf, BufMut};
use tidemark_host::DiskPath;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::transaction::{get_position, put_position};
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo};

use crate::error::{ArchiveError, at, damaged};
use crate::files::{self, IMAGE};
use crate::header::FileKind;
use crate::image::{self, Image, ImageHeader};
use crate::replay::Replay;
use crate::{History, PageFormat, State, inventory};

const KIND: FileKind = FileKind {
    magic: *b"TMHO",
    version: 1,
};
const BYTES: usize = 68;
/// A longer chain of links is treated as a cycle. A backup keeps replaced links for a while, so its chains may be longer than
/// [`Link::ANCESTORS_MAX`].
const CHAIN_MAX: usize = 64;

/// A pointer from a branch's history to the parent database's state at which the branch was created.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Link {
    /// The branch.
    pub database: LocalId,
    /// The parent's state that the branch begins with.
    pub origin: Origin,
    /// The number of pages in the origin state.
    pub pages: u32,
}

impl Link {
    /// The name of the file. Every branch begins at the position 1.1.
    pub const FILE: &str = "00000001-0000000000000001.origin";
    /// The maximum length of a chain of links from a branch to its ancestors.
    pub const ANCESTORS_MAX: usize = 8;

    /// Encodes the file.
    pub fn encode(&self) -> [u8; BYTES] {
        KIND.header(self.database, |to| {
            to.put_slice(&self.origin.database.to_bytes());
            put_position(to, &self.origin.position);
            to.put_u32_le(self.pages);
        })
    }

    /// Reads what [`Link::encode`] made. The error says what is wrong.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let length = |_| format!("it has {} bytes, expected {BYTES}", bytes.len());
        let (database, mut fields) = KIND.read::<BYTES>(bytes.try_into().map_err(length)?)?;
        let mut parent = [0; 16];
        fields.copy_to_slice(&mut parent);
        let origin = Origin {
            database: LocalId::from_bytes(parent),
            position: get_position(&mut fields),
        };
        let pages = fields.get_u32_le();
        Ok(Self {
            database,
            origin,
            pages,
        })
    }

    /// Reads the link in the folder of a history, if it has one.
    pub fn read(directory: &DiskPath) -> Result<Option<Self>, ArchiveError> {
        let path = directory.join(Self::FILE);
        let bytes = match path.read() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(at("read", &path))?,
        };
        Self::decode(&bytes)
            .map(Some)
            .map_err(|reason| damaged(&path, reason))
    }

    /// Writes the link into the folder of a history, durably. Returns its path.
    pub fn write(&self, directory: &DiskPath) -> Result<DiskPath, ArchiveError> {
        directory
            .create_dir_all()
            .map_err(at("create", directory))?;
        let path = directory.join(Self::FILE);
        path.replace(&self.encode()).map_err(at("write", &path))?;
        Ok(path)
    }

    /// Follows the chain of links from the history in `directory`, and returns each link's origin, the nearest first.
    pub fn origins(directory: &DiskPath) -> Result<Vec<Origin>, ArchiveError> {
        let (mut origins, mut next) = (Vec::new(), directory.to_owned());
        while let Some(Self { origin, .. }) = Self::read(&next)? {
            if origins.len() == CHAIN_MAX {
                let reason = format!("it leads through more than {} histories", origins.len());
                return Err(damaged(&directory.join(Self::FILE), reason));
            }
            origins.push(origin);
            next = next.with_file_name(origin.database.to_string());
        }
        Ok(origins)
    }

    /// Replaces the link in a folder by an image. Returns the image's path. `scratch` is the path for a temporary file.
    pub fn detach(
        &self,
        directory: &DiskPath,
        scratch: &DiskPath,
        pages: PageFormat,
    ) -> Result<DiskPath, ArchiveError> {
        let (path, header) = (directory.join(Self::FILE), self.header());
        let image = files::path(directory, &header.position, IMAGE);
        if !image.exists() {
            let state = build(&path, scratch, pages)?;
            image::write(directory, &header, pages, |page, into| {
                state.page(page, into)
            })?;
        }
        Image::open(&image)?.check(pages)?;
        inventory::unlist(directory, [&path].into_iter())?;
        path.remove_file().map_err(at("remove", &path))?;
        directory.sync().map_err(at("sync", directory))?;
        Ok(image)
    }

    /// The header of the image that the link stands in for.
    pub(crate) fn header(&self) -> ImageHeader {
        ImageHeader {
            database: self.database,
            position: self.origin.first(),
            pages: self.pages,
        }
    }
}

/// Passes the pages of an image or a link to `put`, and returns the state's page count. A page may be passed repeatedly: the caller
/// must keep its last version, and ignore pages beyond the page count.
pub fn read_state(
    path: &DiskPath,
    pages: PageFormat,
    mut put: impl FnMut(PageNo, &[u8; PAGE_SIZE]) -> Result<(), ArchiveError>,
) -> Result<u32, ArchiveError> {
    if !is_link(path) {
        let image = Image::open(path)?;
        let count = image.header().pages;
        return image.read(put).map(|()| count);
    }
    let (parent, mut replay) = replay(path, pages)?;
    while replay.advance(&parent, &mut put)? {}
    Ok(u32::try_from(replay.into_hashes().len()).expect("page numbers are 32 bits wide"))
}

pub(crate) fn is_link(path: &DiskPath) -> bool {
    path.ends_with(Link::FILE)
}

/// Opens the parent history of the link at `path`. Fails unless the parent can rebuild the link's origin state.
pub(crate) fn follow(path: &DiskPath) -> Result<(History, Origin), ArchiveError> {
    let directory = &path.parent().unwrap_or_else(|| path.clone());
    // `origins` also rejects links that form a cycle.
    let origin = Link::origins(directory)?.first().copied();
    let origin = origin.ok_or_else(|| at("read", path)(ErrorKind::NotFound.into()))?;
    let parent = History::open(&directory.with_file_name(origin.database.to_string()))?;
    if parent.plan(origin.position).is_err() {
        let (position, folder) = (origin.position, parent.directory().display());
        return Err(damaged(
            path,
            format!("it needs position {position} of {folder}, which is not there"),
        ));
    }
    Ok((parent, origin))
}

/// Begins to replay the origin of the link at `path`.
pub(crate) fn replay(
    path: &DiskPath,
    pages: PageFormat,
) -> Result<(History, Replay), ArchiveError> {
    let (parent, origin) = follow(path)?;
    let replay = Replay::begin(parent.plan(origin.position)?, pages)?;
    Ok((parent, replay))
}

/// Rebuilds the origin state of the link at `path` in the temporary file `scratch`, and unlinks that file.
pub(crate) fn build(
    path: &DiskPath,
    scratch: &DiskPath,
    pages: PageFormat,
) -> Result<State, ArchiveError> {
    let (parent, origin) = follow(path)?;
    let state = State::build(&parent, origin.position, scratch, pages)?;
    state.unlink().map(|()| state)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;

    use super::*;

    const GOLDEN: &[u8] = include_bytes!("../testdata/link-1");

    #[test]
    fn stored_link_is_read_and_damage_is_refused() {
        let link = Link {
            database: LocalId::from_bytes([2; 16]),
            origin: Origin::parse("01010101-0101-0101-0101-010101010101 7 12 00000000000000ff")
                .unwrap(),
            pages: 300,
        };
        assert_eq!(Link::decode(GOLDEN), Ok(link));
        assert_eq!(link.encode(), GOLDEN);
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1000 {
            let link = Link {
                pages: random.u32(..),
                ..link
            };
            let mut bytes = link.encode();
            assert_eq!(Link::decode(&bytes), Ok(link));
            assert!(Link::decode(&bytes[..random.usize(..BYTES)]).is_err());
            bytes[random.usize(..BYTES)] ^= random.u8(1..);
            assert!(Link::decode(&bytes).is_err());
        }
    }

    #[test]
    fn link_to_nothing_or_to_itself_is_damage() {
        let (root, link) = (TempDir::new().unwrap(), Link::decode(GOLDEN).unwrap());
        for (folder, reason) in [
            (link.database, "is not there"),
            (link.origin.database, "more than 64"),
        ] {
            let path = link.write(&root.path().join(folder.to_string())).unwrap();
            let error = follow(&path).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
