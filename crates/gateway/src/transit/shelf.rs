//! Links that were given out and files that came or wait to be fetched, each for an hour or as the operator says.
//!
//! Time is the caller's; `F` is a file, which goes when the last of its holders does.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use tidemark_protocol::{DatabaseId, RequestId};
use tokio::time::Instant;

use super::{Etag, RETRIED_MAX, Secret};

/// Links to upload under. Over it the oldest are no good any more.
const SLOTS_MAX: usize = 1024;

/// What is known of files.
#[derive(Debug)]
pub(crate) struct Shelf<F> {
    slots: HashMap<Secret, Slot>,
    uploads: HashMap<(DatabaseId, Etag), Upload<F>>,
    downloads: HashMap<Secret, Download<F>>,
}

/// Where a file may be uploaded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Slot {
    pub(crate) database: DatabaseId,
    pub(crate) etag: Etag,
    pub(crate) expires: Instant,
}

/// A file that came and was not imported yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Upload<F> {
    pub(crate) file: F,
    /// Of its import, so that it counts once.
    pub(crate) request: RequestId,
    /// When its import began first.
    pub(crate) begun: Option<Instant>,
    pub(crate) expires: Instant,
}

/// A file that may be fetched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Download<F> {
    pub(crate) file: F,
    pub(crate) name: String,
    pub(crate) expires: Instant,
}

impl<F> Default for Shelf<F> {
    fn default() -> Self {
        Self {
            slots: HashMap::new(),
            uploads: HashMap::new(),
            downloads: HashMap::new(),
        }
    }
}

impl<F: Clone> Shelf<F> {
    /// Lets a file come.
    pub(crate) fn announce(&mut self, secret: Secret, slot: Slot, now: Instant) {
        self.expire(now);
        if self.slots.len() >= SLOTS_MAX {
            let oldest = self.slots.iter().min_by_key(|(_, slot)| slot.expires);
            if let Some(oldest) = oldest.map(|(secret, _)| *secret) {
                self.slots.remove(&oldest);
            }
        }
        self.slots.insert(secret, slot);
    }

    pub(crate) fn slot(&mut self, secret: Secret, now: Instant) -> Option<Slot> {
        self.expire(now);
        self.slots.get(&secret).copied()
    }

    /// A file came. One that is there already stays, its import may be running: then says no.
    pub(crate) fn put(&mut self, slot: Slot, upload: Upload<F>) -> bool {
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
        now: Instant,
    ) -> Option<Upload<F>> {
        self.expire(now);
        self.uploads.get(&(database, etag)).cloned()
    }

    /// Its import begins, the first time under this request id if there is one. From then on it is kept for
    /// [`RETRIED_MAX`] at most: later the request id may be forgotten, and it would count twice.
    pub(crate) fn begin(
        &mut self,
        database: DatabaseId,
        etag: Etag,
        named: Option<RequestId>,
        now: Instant,
    ) -> Option<Upload<F>> {
        self.expire(now);
        let upload = self.uploads.get_mut(&(database, etag))?;
        if upload.begun.is_none() {
            upload.begun = Some(now);
            upload.request = named.unwrap_or(upload.request);
            upload.expires = upload.expires.min(now + RETRIED_MAX);
        }
        Some(upload.clone())
    }

    /// Forgets a file, if it is still the one of this import.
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

    /// Lets a file be fetched.
    pub(crate) fn offer(&mut self, secret: Secret, download: Download<F>) {
        self.downloads.insert(secret, download);
    }

    pub(crate) fn download(&mut self, secret: Secret, now: Instant) -> Option<Download<F>> {
        self.expire(now);
        self.downloads.get(&secret).cloned()
    }

    /// Forgets what is too old.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.slots.retain(|_, slot| now < slot.expires);
        self.uploads.retain(|_, upload| now < upload.expires);
        self.downloads.retain(|_, download| now < download.expires);
    }
}
