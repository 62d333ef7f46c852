//! The upload and download links, and the files behind them. Each lasts an hour, or as long as the operator configures.
//!
//! `F` is a file, which is deleted when its last holder drops it.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use tidemark_host::BootInstant;
use tidemark_protocol::{DatabaseId, RequestId, Retry};

use super::{Etag, RETRY_WINDOW, Secret};

/// The maximum number of upload links. Beyond it, the oldest become invalid.
const UPLOAD_LINKS_MAX: usize = 1024;

/// The valid links and their files.
#[derive(Debug)]
pub(crate) struct Links<F> {
    slots: HashMap<Secret, UploadLink>,
    uploads: HashMap<(DatabaseId, Etag), Upload<F>>,
    /// Each download, and when it was last fetched.
    downloads: HashMap<Secret, (Download<F>, Option<BootInstant>)>,
}

/// The file that may be uploaded at a link, and the link's expiry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct UploadLink {
    pub(crate) database: DatabaseId,
    pub(crate) etag: Etag,
    pub(crate) expires: BootInstant,
}

/// A file that was uploaded and is not imported yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Upload<F> {
    pub(crate) file: F,
    /// The request id of the file's import, so that a retry takes effect only once.
    pub(crate) request: RequestId,
    /// The time when its import was first tried.
    pub(crate) begun: Option<BootInstant>,
    /// The age of the first try that may have run, if there was one. D1's clients do not send it with a retry.
    pub(crate) retry: Option<Retry>,
    pub(crate) expires: BootInstant,
}

/// A file that may be fetched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Download<F> {
    pub(crate) file: F,
    pub(crate) name: String,
    /// The name under which a browser saves the file.
    pub(crate) title: String,
    pub(crate) expires: BootInstant,
}

impl<F> Default for Links<F> {
    fn default() -> Self {
        Self {
            slots: HashMap::new(),
            uploads: HashMap::new(),
            downloads: HashMap::new(),
        }
    }
}

impl<F: Clone> Links<F> {
    pub(crate) fn add_upload_link(&mut self, secret: Secret, slot: UploadLink, now: BootInstant) {
        self.expire(now);
        if self.slots.len() >= UPLOAD_LINKS_MAX {
            let oldest = self.slots.iter().min_by_key(|(_, slot)| slot.expires);
            if let Some(oldest) = oldest.map(|(secret, _)| *secret) {
                self.slots.remove(&oldest);
            }
        }
        self.slots.insert(secret, slot);
    }

    pub(crate) fn slot(&mut self, secret: Secret, now: BootInstant) -> Option<UploadLink> {
        self.expire(now);
        self.slots.get(&secret).copied()
    }

    /// Adds an uploaded file. Returns false if the file is there already; that one stays, since its import may be
    /// running.
    pub(crate) fn put(&mut self, slot: UploadLink, upload: Upload<F>) -> bool {
        let Entry::Vacant(room) = self.uploads.entry((slot.database, slot.etag)) else {
            return false;
        };
        room.insert(upload);
        true
    }

    pub(crate) fn upload(
        &mut self,
        database: DatabaseId,
        etag: Etag,
        now: BootInstant,
    ) -> Option<Upload<F>> {
        self.expire(now);
        self.uploads.get(&(database, etag)).cloned()
    }

    /// Marks the start of a file's import. The first attempt uses the client's request id (`named`), if any. The file expires within
    /// [`RETRY_WINDOW`] of that attempt, because a later retry might not be deduplicated.
    pub(crate) fn begin(
        &mut self,
        database: DatabaseId,
        etag: Etag,
        named: Option<RequestId>,
        now: BootInstant,
    ) -> Option<Upload<F>> {
        self.expire(now);
        let upload = self.uploads.get_mut(&(database, etag))?;
        if upload.begun.is_none() {
            upload.begun = Some(now);
            upload.request = named.unwrap_or(upload.request);
            upload.expires = upload.expires.min(now + RETRY_WINDOW);
        }
        Some(upload.clone())
    }

    /// Sets [`Upload::retry`], if the upload still belongs to the import with this request id.
    pub(crate) fn set_retry(
        &mut self,
        database: DatabaseId,
        etag: Etag,
        request: RequestId,
        retry: Option<Retry>,
    ) {
        let upload = self.uploads.get_mut(&(database, etag));
        if let Some(upload) = upload.filter(|it| it.request == request) {
            upload.retry = retry;
        }
    }

    /// Removes an upload, if it still belongs to the import with this request id.
    pub(crate) fn remove(&mut self, database: DatabaseId, etag: Etag, request: RequestId) {
        let key = (database, etag);
        if self
            .uploads
            .get(&key)
            .is_some_and(|up| up.request == request)
        {
            self.uploads.remove(&key);
        }
    }

    pub(crate) fn add_download(&mut self, secret: Secret, download: Download<F>) {
        self.downloads.insert(secret, (download, None));
    }

    pub(crate) fn download(&mut self, secret: Secret, now: BootInstant) -> Option<Download<F>> {
        self.expire(now);
        let (download, fetched) = self.downloads.get_mut(&secret)?;
        *fetched = Some(now);
        Some(download.clone())
    }

    /// Evicts the least recently fetched download. Returns false if none has been fetched.
    pub(crate) fn evict_oldest_fetched(&mut self) -> bool {
        let downloads = self.downloads.iter();
        let fetched = downloads.filter_map(|(secret, (_, fetched))| Some((*secret, (*fetched)?)));
        let oldest = fetched.min_by_key(|(_, fetched)| *fetched);
        oldest.is_some_and(|(secret, _)| self.downloads.remove(&secret).is_some())
    }

    /// Makes all downloads and all uploads that are not yet being imported expire by `latest`.
    pub(crate) fn expire_by(&mut self, latest: BootInstant) {
        let uploads = self.uploads.values_mut().filter(|it| it.begun.is_none());
        let downloads = self.downloads.values_mut().map(|(it, _)| &mut it.expires);
        for expires in uploads.map(|it| &mut it.expires).chain(downloads) {
            *expires = latest.min(*expires);
        }
    }

    /// Removes the links and files of a database. The name of a download begins with its database's UUID.
    pub(crate) fn forget(&mut self, database: DatabaseId) {
        let uuid = database.to_string();
        self.slots.retain(|_, slot| slot.database != database);
        self.uploads.retain(|(of, _), _| *of != database);
        self.downloads
            .retain(|_, (download, _)| !download.name.starts_with(&uuid));
    }

    /// Removes expired links and files.
    pub(crate) fn expire(&mut self, now: BootInstant) {
        self.slots.retain(|_, slot| now < slot.expires);
        self.uploads.retain(|_, upload| now < upload.expires);
        self.downloads
            .retain(|_, (download, _)| now < download.expires);
    }
}
