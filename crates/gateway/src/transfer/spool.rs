//! The spool: a directory for uploaded files, and for exports that wait to be downloaded.
//!
//! A file lasts as long as its [`SpoolFile`] is held, and [`Spool::open`] removes what a crash has left. The total size is limited.
//! Some disk space is always left free, because a node that cannot write its Raft log must stop.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderValue;
use axum::http::header::{CACHE_CONTROL, CONTENT_LENGTH};
use axum::response::Response;
use futures_util::{StreamExt, stream};
use tidemark_host::budget::{Budget, Holder, Reservation};
use tidemark_host::{DiskFile, DiskPath, Mode, spawn_blocking};
use tidemark_protocol::Failure;
use tokio::runtime::Handle;
use tracing::warn;

/// The free space is checked each time that a file has grown by this much.
const CHECK_EVERY_BYTES: u64 = 4 << 20;
/// Bytes that are read at a time.
const CHUNK_BYTES: usize = 256 << 10;
/// The minimum disk space charged for a file.
const FILE_BYTES_MIN: u64 = 4096;
/// How long a client should wait after the spool was full.
const FULL_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The prefix of the folders in which files are converted.
pub const CONVERSION_PREFIX: &str = "converting-";

/// The directory and the limits of the spool.
#[derive(Clone, Debug)]
pub struct SpoolConfig {
    /// The node's budget, which limits the number and total size of the files. Beyond that, requests get a 429.
    pub budget: Arc<Budget>,
    /// The directory. It is created if it is missing, and emptied.
    pub directory: DiskPath,
    /// The maximum size of a file to import; a larger one gets a 413. The default is 5 GiB.
    pub import_bytes_max: u64,
    /// The disk space that is kept free for the Raft log. The default is 256 MiB.
    pub free_bytes_min: u64,
    /// How long a file or an upload link lasts. The default is 1 h.
    pub age_max: Duration,
    /// The program that converts files, see [`tidemark_protocol::convert`]. Without it, only SQL goes in and out.
    pub converter: Option<PathBuf>,
}

impl SpoolConfig {
    /// Returns a configuration with the default limits.
    pub fn new(directory: DiskPath) -> Self {
        Self {
            budget: Arc::default(),
            directory,
            import_bytes_max: 5 << 30,
            free_bytes_min: 256 << 20,
            age_max: Duration::from_secs(3600),
            converter: None,
        }
    }
}

/// The reason why a file cannot be stored in the spool.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SpoolError {
    #[error("the files in transit on this node are {used} bytes already, the limit is {max} bytes")]
    Full { used: usize, max: usize },
    #[error("{max} files are in transit on this node, which is the limit")]
    Files { max: usize },
    #[error(
        "this node's disk is full: it has {free} bytes free, and {min} are kept for its log. Make room there, or ask another node"
    )]
    LowDisk { free: u64, min: u64 },
    #[error(
        "the files in transit on this node take {used} bytes, and leave its databases only {free}; try again in a minute, or with a smaller file"
    )]
    Share { used: usize, free: u64 },
    #[error("this node cannot {doing} a file in transit: {cause}")]
    Io {
        doing: &'static str,
        cause: io::Error,
    },
}

impl From<SpoolError> for Failure {
    fn from(error: SpoolError) -> Self {
        let text = error.to_string();
        match error {
            SpoolError::Io { cause, .. } if cause.kind() != io::ErrorKind::StorageFull => {
                Failure::internal(text)
            }
            SpoolError::Full { .. }
            | SpoolError::Files { .. }
            | SpoolError::LowDisk { .. }
            | SpoolError::Share { .. }
            | SpoolError::Io { .. } => Failure::overloaded(text).retry_after(FULL_RETRY_DELAY),
        }
    }
}

/// The directory for the temporary files of imports and exports.
#[derive(Debug)]
pub struct Spool {
    pub config: SpoolConfig,
    made: AtomicU64,
}

impl Spool {
    /// Creates the directory, or removes the files that an earlier process left in it.
    pub fn open(config: SpoolConfig) -> io::Result<Arc<Self>> {
        config.directory.create_dir_all()?;
        for path in config.directory.list()? {
            if is_spool_file(&path) && path.is_file() {
                path.remove_file()?;
            } else if is_conversion_folder(&path) {
                // This can fail while an orphaned converter still writes to the folder. The next start tries again.
                let _ = path.remove_dir_all();
            }
        }
        Ok(Arc::new(Self {
            config,
            made: AtomicU64::new(0),
        }))
    }

    /// Creates a file. It blocks, as do the other file operations here.
    pub fn create(self: &Arc<Self>) -> Result<SpoolWriter, SpoolError> {
        let counted = self.count()?;
        let number = self.made.fetch_add(1, Ordering::Relaxed);
        let path = self.config.directory.join(format!("{number}.sql"));
        let file = path
            .open_with(Mode::CREATE_NEW.private())
            .map_err(io_at("make"))?;
        Ok(SpoolWriter {
            file,
            checked_at: None,
            keeps_half_free: false,
            spooled: SpoolFile {
                path,
                bytes: 0,
                counted,
            },
        })
    }

    /// Like [`Self::create`], for a caller that must not block.
    pub async fn create_off_thread(self: &Arc<Self>) -> Result<SpoolWriter, SpoolError> {
        let spool = Arc::clone(self);
        let made = spawn_blocking(move || spool.create()).await;
        made.expect("making a file does not panic")
    }

    /// Charges a new file to the spool's limits on file count and total size.
    fn count(self: &Arc<Self>) -> Result<FileQuota, SpoolError> {
        let budget = &self.config.budget;
        let (files, max) = (&budget.spool_files, budget.spool_files.size());
        let mut counted = FileQuota {
            spool: Arc::clone(self),
            bytes: Reservation::empty(budget.spool_bytes.clone(), Holder::NODE),
            _file: files
                .try_reserve(Holder::NODE, 1)
                .ok_or(SpoolError::Files { max })?,
        };
        counted.grow_to(FILE_BYTES_MIN)?;
        Ok(counted)
    }

    /// Moves a file on the same disk into the spool.
    pub fn adopt(self: &Arc<Self>, path: &DiskPath) -> Result<Arc<SpoolFile>, SpoolError> {
        let mut spooled = self.create()?.spooled;
        spooled.bytes = path.size().map_err(io_at("find"))?;
        spooled.counted.grow_to(spooled.bytes)?;
        path.rename(&spooled.path).map_err(io_at("move"))?;
        Ok(Arc::new(spooled))
    }

    /// Whether the spool uses more than half of its file limit, its byte limit or the available disk space.
    pub fn is_half_full(&self) -> bool {
        let budget = &self.config.budget;
        let pools = [&budget.spool_files, &budget.spool_bytes];
        pools.iter().any(|pool| pool.used() > pool.size() / 2) || self.check_half_free().is_err()
    }

    /// Fails if there is no room for a new file.
    pub fn check_room(&self) -> Result<(), SpoolError> {
        let files = &self.config.budget.spool_files;
        match files.used() < files.size() {
            true => self.check_half_free(),
            false => Err(SpoolError::Files { max: files.size() }),
        }
    }

    /// Fails if the spool's files take more disk space than remains free for the databases.
    fn check_half_free(&self) -> Result<(), SpoolError> {
        let (used, free) = (self.config.budget.spool_bytes.used(), self.free_bytes()?);
        match used as u64 > free {
            true => Err(SpoolError::Share { used, free }),
            false => Ok(()),
        }
    }

    /// Returns how many bytes new files may still take.
    pub fn room_bytes(&self) -> Result<u64, SpoolError> {
        let pool = &self.config.budget.spool_bytes;
        let on_disk = self
            .free_bytes()?
            .saturating_sub(self.config.free_bytes_min);
        Ok(on_disk.min(pool.size().saturating_sub(pool.used()) as u64))
    }

    fn free_bytes(&self) -> Result<u64, SpoolError> {
        let space = self.config.directory.space();
        Ok(space.map_err(io_at("look for room for"))?.free)
    }

    fn check_disk(&self) -> Result<(), SpoolError> {
        let (free, min) = (self.free_bytes()?, self.config.free_bytes_min);
        if free < min.saturating_add(CHECK_EVERY_BYTES) {
            return Err(SpoolError::LowDisk { free, min });
        }
        Ok(())
    }
}

fn is_conversion_folder(path: &DiskPath) -> bool {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().starts_with(CONVERSION_PREFIX)
}

pub fn io_at(doing: &'static str) -> impl Fn(io::Error) -> SpoolError {
    move |cause| SpoolError::Io { doing, cause }
}

/// A file that is being written. Dropping it deletes the file.
#[derive(Debug)]
pub struct SpoolWriter {
    file: DiskFile,
    /// The size of the file when the free space was last checked.
    checked_at: Option<u64>,
    keeps_half_free: bool,
    spooled: SpoolFile,
}

impl SpoolWriter {
    /// Limits the spool to half of the available disk space while writing, since the imported pages need the rest.
    pub fn for_import(self) -> Self {
        Self {
            keeps_half_free: true,
            ..self
        }
    }

    pub fn write(&mut self, piece: &[u8]) -> Result<(), SpoolError> {
        let spooled = &mut self.spooled;
        let checked_at = self.checked_at;
        if checked_at.is_none_or(|at| spooled.bytes - at >= CHECK_EVERY_BYTES) {
            spooled.counted.spool.check_disk()?;
            if self.keeps_half_free {
                spooled.counted.spool.check_half_free()?;
            }
            self.checked_at = Some(spooled.bytes);
        }
        let bytes = piece.len() as u64;
        spooled.counted.grow_to(spooled.bytes + bytes)?;
        spooled.bytes += bytes;
        self.file.write_all(piece).map_err(io_at("write"))
    }

    pub fn bytes(&self) -> u64 {
        self.spooled.bytes
    }

    pub fn path(&self) -> &DiskPath {
        &self.spooled.path
    }

    pub fn finish(self) -> Arc<SpoolFile> {
        Arc::new(self.spooled)
    }
}

/// A finished file. Dropping it deletes the file.
#[derive(Debug)]
pub struct SpoolFile {
    path: DiskPath,
    bytes: u64,
    counted: FileQuota,
}

/// A file's reservations against the spool's limits.
#[derive(Debug)]
struct FileQuota {
    spool: Arc<Spool>,
    bytes: Reservation,
    _file: Reservation,
}

impl FileQuota {
    fn grow_to(&mut self, bytes: u64) -> Result<(), SpoolError> {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        if self
            .bytes
            .try_grow(bytes.saturating_sub(self.bytes.amount()))
        {
            return Ok(());
        }
        let (used, max) = (self.bytes.pool().used(), self.bytes.pool().size());
        Err(SpoolError::Full { used, max })
    }
}

impl SpoolFile {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn path(&self) -> &DiskPath {
        &self.path
    }

    /// Returns a response with the file, which counts against the limits until the download ends.
    pub async fn sent(self: Arc<Self>) -> Result<Response, Failure> {
        let opened = open(&self.path).await.map_err(|error| {
            Failure::internal(format!("this node cannot read the file: {error}"))
        })?;
        let bytes = self.bytes;
        let held = stream::iter((0..bytes).step_by(CHUNK_BYTES)).then(move |offset| {
            // The closure holds `self`, so the file stays in the spool while the response is sent.
            let (opened, length) = (
                opened.clone(),
                (self.bytes - offset).min(CHUNK_BYTES as u64),
            );
            async move { read(&opened, offset, length).await }
        });
        let mut response = Response::new(Body::from_stream(held));
        let headers = response.headers_mut();
        headers.insert(CONTENT_LENGTH, HeaderValue::from(bytes));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("private, no-store"));
        Ok(response)
    }
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        let path = self.path.clone();
        let remove = move || {
            if let Err(error) = path.remove_file() {
                warn!(path = %path.display(), %error, "a file in transit stays");
            }
        };
        // Deleting a large file is slow, so do it on a blocking thread.
        match Handle::try_current() {
            Ok(_) => drop(spawn_blocking(remove)),
            Err(_) => remove(),
        }
    }
}

/// Opens a file on a thread that may block.
pub async fn open(path: &DiskPath) -> io::Result<DiskFile> {
    let path = path.clone();
    spawn_blocking(move || path.open()).await?
}

/// Reads exactly `length` bytes on a thread that may block.
pub async fn read(file: &DiskFile, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let file = file.clone();
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    spawn_blocking(move || file.read_exact_at(&mut bytes, offset).map(|()| bytes)).await?
}

/// Whether a file is named like a spool file: a number with `.sql`.
fn is_spool_file(path: &DiskPath) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    name.and_then(|name| name.strip_suffix(".sql"))
        .is_some_and(|number| !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit()))
}
