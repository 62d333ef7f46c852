//! The cursor file, which stores where `tidemark changes` resumes. In an unfinished `--net` range, it is `CURSOR until BOOKMARK`.
//!
//! Two optional files accompany it: `<name>.tables` lists the selected tables, and `<name>.size` has the size limit of the last
//! webhook post. They are separate so that the cursor file's content can be passed to `--since`.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context as _, bail, ensure};
use tidemark_client::Cursor;
use tidemark_host::DiskPath;
use tidemark_protocol::Bookmark;
use tidemark_protocol::changes::Tables;

/// The size limit of a cursor file. A larger file must have been named by mistake.
const BYTES_MAX: u64 = 4096;

/// A cursor and, if it is inside a `--net` range, the bookmark at which that range ends.
type SavedCursor = (Cursor, Option<Bookmark>);

#[derive(Debug)]
struct PendingTables(Option<Tables>);

#[derive(Debug)]
pub(super) struct CursorFile {
    path: PathBuf,
    saved: Option<SavedCursor>,
    /// The tables that the cursor has followed. `None` means all.
    tables: Option<Tables>,
    /// The value that `tables` gets once the snapshot of the added tables is complete.
    pending_tables: Option<PendingTables>,
    post_size: Option<u64>,
    /// The lock is on `<name>.lock`, because each save replaces the file itself.
    _lock: File,
}

impl CursorFile {
    /// Locks and reads the cursor file, which may be missing or empty. Fails if it holds anything but a cursor.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        Self::lock_and_read(path).with_context(|| format!("cursor file '{}'", path.display()))
    }

    fn lock_and_read(path: &Path) -> anyhow::Result<Self> {
        // Resolve a symlink, or a save would replace it by a regular file.
        let path = match path.is_symlink() {
            true => fs::canonicalize(path).context("follow the link")?,
            false => path.to_owned(),
        };
        read(&path)?;
        let lock =
            File::create(path.with_added_extension("lock")).context("write to its folder")?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => bail!("another process uses it"),
            locked => locked.context("lock it")?,
        }
        Ok(Self {
            // Read again: the previous holder of the lock may have saved meanwhile.
            saved: read(&path)?,
            tables: read_tables(&tables_path(&path))?,
            pending_tables: None,
            post_size: read_post_size(&post_size_file(&path))?,
            path,
            _lock: lock,
        })
    }

    pub(super) fn cursor(&self) -> Option<Cursor> {
        self.saved.map(|(cursor, _)| cursor)
    }

    pub(super) fn net_end(&self) -> Option<Bookmark> {
        self.saved?.1
    }

    pub(super) fn tables(&self) -> Option<&Tables> {
        self.tables.as_ref()
    }

    /// Whether saving this cursor would change nothing.
    pub(super) fn has_saved(&self, cursor: Cursor, net_end: Option<Bookmark>) -> bool {
        self.saved == Some((cursor, net_end)) && self.pending_tables.is_none()
    }

    pub(super) fn post_size(&self) -> Option<u64> {
        self.post_size
    }

    pub(super) fn save_post_size(&mut self, bytes: u64) -> anyhow::Result<()> {
        if self.post_size != Some(bytes) {
            let path = post_size_file(&self.path);
            DiskPath::system(&path)
                .replace(format!("{bytes}\n").as_bytes())
                .with_context(|| format!("save the size of a post in '{}'", path.display()))?;
            self.post_size = Some(bytes);
        }
        Ok(())
    }

    /// Schedules `tables` to be saved when the current snapshot has been delivered completely.
    pub(super) fn set_pending_tables(&mut self, tables: Option<Tables>) {
        self.pending_tables = Some(PendingTables(tables));
    }

    pub(super) fn save_tables(&mut self, tables: Option<Tables>) -> anyhow::Result<()> {
        let path = tables_path(&self.path);
        let saved = match &tables {
            _ if tables == self.tables => Ok(()),
            Some(names) => {
                let json = serde_json::to_string(&Vec::from_iter(names.names()))?;
                DiskPath::system(&path).replace(format!("{json}\n").as_bytes())
            }
            None => fs::remove_file(&path),
        };
        saved.with_context(|| format!("save the cursor's tables in '{}'", path.display()))?;
        self.tables = tables;
        Ok(())
    }

    pub(super) fn save(&mut self, cursor: Cursor, net_end: Option<Bookmark>) -> anyhow::Result<()> {
        let end = net_end
            .map(|end| format!(" until {end}"))
            .unwrap_or_default();
        DiskPath::system(&self.path)
            .replace(format!("{cursor}{end}\n").as_bytes())
            .with_context(|| format!("save the cursor {cursor} in '{}'", self.path.display()))?;
        self.saved = Some((cursor, net_end));
        match self.pending_tables.take_if(|_| cursor.inside.is_none()) {
            Some(PendingTables(tables)) => self.save_tables(tables),
            None => Ok(()),
        }
    }
}

fn post_size_file(cursor_path: &Path) -> PathBuf {
    cursor_path.with_added_extension("size")
}

fn read_post_size(path: &Path) -> anyhow::Result<Option<u64>> {
    read_sidecar(path).with_context(|| {
        let path = path.display();
        format!("'{path}' must have the size of the last post in bytes: correct or delete it")
    })
}

fn tables_path(cursor_path: &Path) -> PathBuf {
    cursor_path.with_added_extension("tables")
}

/// Parses the `.size` or `.tables` file of a cursor file, if it exists.
fn read_sidecar<T: FromStr<Err: Into<anyhow::Error>>>(path: &Path) -> anyhow::Result<Option<T>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let value = encoding_rs::UTF_8.decode(&bytes).0.trim().parse::<T>();
    value.map(Some).map_err(Into::into)
}

fn read_tables(path: &Path) -> anyhow::Result<Option<Tables>> {
    read_sidecar(path).with_context(|| {
        let path = path.display();
        format!("'{path}' must name the tables that the cursor has followed")
    })
}

/// Reads a cursor file. Accepts what editors, PowerShell and `jq` add: a byte order mark, UTF-16, white space and quotes.
fn read(path: &Path) -> anyhow::Result<Option<SavedCursor>> {
    const NO_CURSOR: &str =
        "it holds something other than one cursor: correct it, or name another file";
    let metadata = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        metadata => metadata?,
    };
    ensure!(metadata.is_file(), "it is not a regular file");
    ensure!(metadata.len() <= BYTES_MAX, NO_CURSOR);
    let bytes = fs::read(path)?;
    match encoding_rs::UTF_8.decode(&bytes).0.trim() {
        "" => Ok(None),
        text => parse(text.trim_matches(['"', '\'']))
            .context(NO_CURSOR)
            .map(Some),
    }
}

fn parse(text: &str) -> Option<SavedCursor> {
    Some(match text.split_once(" until ") {
        Some((cursor, end)) => (cursor.parse().ok()?, Some(end.parse().ok()?)),
        None => (text.parse().ok()?, None),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const CURSOR: &str = "00000001-00000000-0000002a-0123456789abcdef0123456789abcdef";

    #[test]
    fn file_is_read_as_people_save_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cursor");
        let check = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            read(&path).ok()
        };
        let marked = format!("\u{feff}{CURSOR}\r\n");
        let wide = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let quoted = format!("\n \"{CURSOR}\"\n\n").into_bytes();
        for bytes in [CURSOR.into(), marked.into(), wide, quoted] {
            assert_eq!(check(&bytes), Some(Some((CURSOR.parse().unwrap(), None))));
        }
        assert_eq!(check(b"\n"), Some(None));
        for wrong in [&CURSOR[..50], "now", "\0\0", &format!("{CURSOR}\n{CURSOR}")] {
            assert_eq!(check(wrong.as_bytes()), None, "{wrong}");
        }
        assert!(read(folder.path()).is_err());
    }

    #[test]
    fn link_stays_and_a_second_user_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let [path, link] = ["cursor", "link"].map(|name| folder.path().join(name));
        fs::write(&path, "").unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let mut file = CursorFile::open(&link).unwrap();
        file.save(CURSOR.parse().unwrap(), None).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{CURSOR}\n"));
        let error = CursorFile::open(&path).unwrap_err();
        assert!(format!("{error:#}").ends_with("another process uses it"));
    }
}
