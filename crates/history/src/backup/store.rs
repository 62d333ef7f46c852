//! Reads and writes backup objects under a prefix of an object store, and encrypts them if it has a key.
//!
//! A jurisdiction (a data residency area) can have a separate store for its databases. An object name that starts with
//! `jurisdictions/<jurisdiction>/` is routed to that store, with this prefix removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use tidemark_host::redact;
use tokio::time::{sleep, timeout};

use super::address::{check_endpoint, check_url};
use super::bucket::{self, Bucket, Variables};
use super::encryption::EncryptionKeys;
use super::object_names::{JURISDICTIONS, is_batch, key_of, split_jurisdiction};
use super::refusal::{NOT_WRITABLE_ADVICE, Reason, Refusal, is_not_writable};
use super::versions::VersionLister;
use super::{BackupError, REQUEST_TIMEOUT, SAME_NAME_PAUSE, blocking};

/// The timeout for checking the store at startup.
pub(super) const STARTUP_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for deleting the probe object of a store check.
const PROBE_REMOVAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The verb for an upload in error messages.
const CREATE: &str = "create";
/// This folder has a marker for each key that objects of the store were encrypted with.
const KEYS: &str = "keys";

/// A bucket or folder that holds backups.
#[derive(Clone, Debug, derive_more::Display)]
#[display("{url}")]
pub struct BackupStore {
    pub(super) client: Arc<dyn ObjectStore>,
    /// The prefix of all object names.
    pub(super) prefix: Path,
    /// The prefix before [`BackupStore::within`] added to it.
    pub(super) root: Path,
    /// The last component of the prefix. It is part of each encrypted object's associated data.
    pub(super) name: String,
    pub(super) keys: Option<EncryptionKeys>,
    /// These jurisdictions have stores of their own.
    pub(super) jurisdictions: BTreeMap<String, BackupStore>,
    /// The URL of `prefix`, for messages.
    pub(super) url: String,
    /// The URL of the store with its endpoint, for messages.
    pub(super) address: String,
    /// Why the address may name another place than was meant, and how to write it.
    pub(super) mistake: Option<String>,
    pub(super) uploads: Arc<UploadQuirks>,
    /// `None` if the store is a local folder.
    pub(super) versions: Option<VersionLister>,
    /// Listings leave out the batches whose names sort before this one.
    pub(super) first_batch: String,
}

/// Two handles are equal if they reach the same objects through the same client.
impl PartialEq for BackupStore {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.client, &other.client) && self.prefix == other.prefix
    }
}

/// The store's requirements for uploads, as detected from its responses.
#[derive(Debug, Default)]
pub(super) struct UploadQuirks {
    /// The store does not implement `If-None-Match`.
    lacks_conditions: AtomicBool,
    /// The store demands a checksum with each upload.
    needs_checksum: AtomicBool,
    /// The answer to the last upload named no version.
    pub(super) lacks_versions: AtomicBool,
    /// A client that sends checksums. `None` if the store is a local folder.
    checksummed: Option<Arc<dyn ObjectStore>>,
}

/// The objects that a removal left in the store.
#[derive(Debug, Default)]
pub(super) struct RemovalResult {
    pub(super) count: usize,
    /// The first error of the removal.
    pub(super) error: Option<BackupError>,
}

impl BackupStore {
    /// Whether this is the URL of a store, and not a plain folder.
    pub fn is_url(store: &std::path::Path) -> bool {
        store.to_str().is_some_and(|text| text.contains("://"))
    }

    /// Opens the store at `file:///FOLDER` or `s3://BUCKET/PREFIX`, and those of jurisdictions. With a file of `keys`, new
    /// objects are encrypted. It sends no request yet.
    ///
    /// The usual variables `AWS_…` give the endpoint, region and keys of a bucket. For the store of a jurisdiction, variables that
    /// end with its name win, such as `AWS_REGION_EU`. `tls_ca` is a file of CA certificates that are trusted beside those of the
    /// system and of `AWS_CA_BUNDLE`.
    pub fn open<'a>(
        url: &std::path::Path,
        jurisdictions: impl IntoIterator<Item = (&'a str, &'a std::path::Path)>,
        keys: Option<&std::path::Path>,
        tls_ca: Option<&std::path::Path>,
    ) -> Result<Self, BackupError> {
        let variables = bucket::variables();
        let keys = keys.map(EncryptionKeys::read).transpose()?;
        let with_keys = |store| Self {
            keys: keys.clone(),
            ..store
        };
        let jurisdictions = jurisdictions.into_iter().map(|(jurisdiction, url)| {
            let store = Self::locate(url, &variables, Some(jurisdiction), tls_ca)?;
            Ok((jurisdiction.to_owned(), with_keys(store)))
        });
        let jurisdictions = jurisdictions.collect::<Result<_, BackupError>>()?;
        Ok(Self {
            jurisdictions,
            ..with_keys(Self::locate(url, &variables, None, tls_ca)?)
        })
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "backups are not on the node's disk"
    )]
    pub(super) fn locate(
        url: &std::path::Path,
        variables: &Variables,
        jurisdiction: Option<&str>,
        tls_ca: Option<&std::path::Path>,
    ) -> Result<Self, BackupError> {
        let url = &*url.to_string_lossy();
        let (shown, mistake) = (redact::secrets(url), check_url(url).err());
        // A mistake in the address explains other failures best.
        let refuse = |reason: &str| BackupError::Url {
            url: shown.clone(),
            reason: mistake.clone().unwrap_or_else(|| redact::secrets(reason)),
        };
        if let Some(folder) = url.strip_prefix("file://") {
            if !folder.starts_with('/') {
                return Err(refuse("its path is relative"));
            }
            // A folder that is not there holds no backup that could go on, and a refusal must not leave one behind.
            if mistake.is_some() && matches!(std::fs::exists(folder), Ok(false)) {
                return Err(refuse("its folder does not exist"));
            }
            match std::fs::create_dir_all(folder) {
                Err(error) if is_not_writable(&error) => {
                    return Err(refuse(&format!("{error}. {NOT_WRITABLE_ADVICE}")));
                }
                made => made.map_err(|error| refuse(&error.to_string()))?,
            }
            tidemark_host::close_folder(folder.as_ref());
            let client = LocalFileSystem::new_with_prefix(folder);
            let client = client.map_err(|error| refuse(&error.to_string()))?;
            let mut store = Self::of(Arc::new(client.with_fsync(true)), Path::default());
            let name = std::path::Path::new(folder).file_name();
            store.name = name.unwrap_or_default().to_string_lossy().into_owned();
            store.url = shown.trim_end_matches('/').to_owned();
            store.address = format!("'{shown}'");
            store.mistake = mistake;
            return Ok(store);
        }
        let Some(store) = url.strip_prefix("s3://") else {
            return Err(refuse("its scheme is unknown"));
        };
        let (bucket, prefix) = store.split_once('/').unwrap_or((store, ""));
        if bucket.is_empty() {
            return Err(refuse("it names no bucket"));
        }
        let prefix = Path::parse(prefix.trim_end_matches('/'));
        let prefix = prefix.map_err(|error| refuse(&error.to_string()))?;
        let bucket = Bucket::open(bucket, variables, jurisdiction, tls_ca);
        let bucket = bucket.map_err(|reason| BackupError::Url {
            url: shown.clone(),
            reason: match &mistake {
                Some(mistake) => format!("{}, and {mistake}", redact::secrets(&reason)),
                None => redact::secrets(&reason),
            },
        })?;
        let endpoint = bucket.endpoint.as_deref().unwrap_or("AWS");
        Ok(Self {
            url: shown.trim_end_matches('/').to_owned(),
            address: format!("'{shown}' at {}", redact::secrets(endpoint)),
            mistake: mistake.or_else(|| check_endpoint(endpoint).err()),
            uploads: Arc::new(UploadQuirks {
                checksummed: Some(bucket.checksummed),
                ..UploadQuirks::default()
            }),
            versions: Some(bucket.versions),
            ..Self::of(bucket.client, prefix)
        })
    }

    /// Wraps a prefix of any object store.
    pub fn of(client: Arc<dyn ObjectStore>, prefix: Path) -> Self {
        Self {
            url: format!("{client}/{prefix}"),
            address: format!("'{client}/{prefix}'"),
            mistake: None,
            uploads: Arc::default(),
            versions: None,
            first_batch: String::new(),
            client,
            root: prefix.clone(),
            name: prefix.filename().unwrap_or_default().to_owned(),
            prefix,
            keys: None,
            jurisdictions: BTreeMap::new(),
        }
    }

    /// Wraps a prefix of a simulation's object store. `keys` is the text of a key file, and the error says what is wrong with it.
    pub fn simulated(
        client: Arc<dyn ObjectStore>,
        prefix: Path,
        keys: Option<&str>,
    ) -> Result<Self, String> {
        Ok(Self {
            keys: keys.map(EncryptionKeys::parse).transpose()?,
            ..Self::of(client, prefix)
        })
    }

    /// Returns a handle for the subfolder `name`, in this store and in the jurisdictions' stores.
    pub(crate) fn within(&self, name: &str) -> Self {
        let jurisdictions = self.jurisdictions.iter();
        let within =
            |(jurisdiction, store): (&String, &Self)| (jurisdiction.clone(), store.within(name));
        Self {
            client: Arc::clone(&self.client),
            prefix: self.prefix.clone().join(name),
            root: self.root.clone(),
            name: name.to_owned(),
            keys: self.keys.clone(),
            jurisdictions: jurisdictions.map(within).collect(),
            url: format!("{}/{name}", self.url),
            address: self.address.clone(),
            mistake: self.mistake.clone(),
            uploads: Arc::clone(&self.uploads),
            versions: self.versions.clone(),
            first_batch: self.first_batch.clone(),
        }
    }

    /// The addresses of this store and of those of jurisdictions, one a line.
    pub(super) fn addresses(&self) -> String {
        let lines = self.all().map(|store| format!("{}\n", store.address));
        lines.collect()
    }

    /// Returns a warning for each store whose address may name another place than was meant.
    pub fn mistakes(&self) -> impl Iterator<Item = String> {
        self.all().filter_map(|store| {
            let (address, mistake) = (&store.address, store.mistake.as_ref()?);
            Some(format!("{address} is used as it is written: {mistake}"))
        })
    }

    /// Whether this jurisdiction has a store of its own. Without one, its databases are not uploaded.
    pub fn has_store_for(&self, jurisdiction: &str) -> bool {
        self.jurisdictions.contains_key(jurisdiction)
    }

    /// This store, and those of jurisdictions.
    pub(super) fn all(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.jurisdictions.values())
    }

    /// Returns the store that has an object, and the object's name there.
    fn store_of<'n>(&self, name: &'n str) -> (&Self, &'n str) {
        let (jurisdiction, inside) = split_jurisdiction(name);
        let store = jurisdiction.and_then(|jurisdiction| self.jurisdictions.get(jurisdiction));
        store.map_or((self, name), |store| (store, inside))
    }

    fn path(&self, name: &str) -> Path {
        let parts = name.split('/');
        parts.fold(self.prefix.clone(), |path, part| path.join(part))
    }

    /// Checks that this node may write to this store and to those of jurisdictions.
    ///
    /// 1. If the store has encrypted objects, this node must have one of their keys. One is enough, to allow a rolling key rotation.
    /// 2. The store must not overwrite objects. The check creates a probe object twice, and expects the second attempt to fail.
    pub fn check(&self, unique: [u8; 16]) -> BoxFuture<'_, Result<(), BackupError>> {
        Box::pin(async move {
            for store in self.all() {
                store.check_this_store(unique).await?;
            }
            Ok(())
        })
    }

    async fn check_this_store(&self, unique: [u8; 16]) -> Result<(), BackupError> {
        let keys = self.root.clone().join(KEYS);
        let listed = self.client.list(Some(&keys)).map_ok(|key| key.location);
        let used: Vec<_> = self
            .with_timeout("list", KEYS, listed.try_collect())
            .await?;
        let used: Vec<_> = used.iter().filter_map(Path::filename).collect();
        let is_known = |key: &&str| self.has_key(key);
        if !used.is_empty() && !used.iter().any(is_known) {
            return Err(self.missing_key_error(&used));
        }
        let name = format!("probe/{:032x}", u128::from_be_bytes(unique));
        let probe = self.path(&name);
        self.put(&probe, Bytes::from_static(b"first")).await?;
        let mut again = self.put(&probe, Bytes::from_static(b"second")).await;
        if again.as_ref().is_err_and(BackupError::is_transient) {
            sleep(SAME_NAME_PAUSE).await;
            again = self.put(&probe, Bytes::from_static(b"second")).await;
        }
        // Ignore the result: a failed deletion only leaves a tiny probe object.
        let _ = timeout(PROBE_REMOVAL_TIMEOUT, self.client.delete(&probe)).await;
        match again {
            Ok(()) => return Err(BackupError::Overwrites { name }),
            Err(error) if error.already_exists() => {}
            // A bucket with object lock may reject the overwrite before it evaluates `If-None-Match`.
            Err(BackupError::Refused { doing: CREATE, .. }) => {}
            Err(error) => return Err(error),
        }
        let own = self.keys.as_ref().map(EncryptionKeys::name);
        let Some(own) = own.filter(|own| !used.contains(own)) else {
            return Ok(());
        };
        match self.put(&keys.join(own), Bytes::from_static(b"used")).await {
            Err(error) if !error.already_exists() => Err(error),
            _ => Ok(()),
        }
    }

    /// Fails if [`BackupStore::check`] finds a permanent error within the startup timeout. Timeouts and transient errors pass,
    /// because the uploader checks the store again.
    pub(crate) async fn admit(&self, unique: [u8; 16]) -> Result<(), BackupError> {
        // Two of the configured stores may be the same, so give each its own probe name.
        let checks = self.all().zip(0..).map(|(store, number)| {
            let unique = u128::from_be_bytes(unique).wrapping_add(number);
            timeout(
                STARTUP_CHECK_TIMEOUT,
                store.check_this_store(unique.to_be_bytes()),
            )
        });
        let checks: Vec<_> = checks.collect();
        let answered = join_all(checks).await.into_iter().flatten();
        let mut errors = answered.filter_map(Result::err);
        errors.find(BackupError::is_permanent).map_or(Ok(()), Err)
    }

    fn has_key(&self, name: &str) -> bool {
        let keys = self.keys.as_ref();
        keys.is_some_and(|keys| keys.names().any(|known| known == name))
    }

    /// Fails if an object of these names needs a key that is not given.
    pub(crate) fn check_keys<'n>(
        &self,
        names: impl Iterator<Item = &'n str>,
    ) -> Result<(), BackupError> {
        let needed: BTreeSet<_> = names.filter_map(key_of).collect();
        let lacking: Vec<_> = needed
            .into_iter()
            .filter(|key| !self.has_key(key))
            .collect();
        if lacking.is_empty() {
            return Ok(());
        }
        Err(self.missing_key_error(&lacking))
    }

    fn missing_key_error(&self, needed: &[&str]) -> BackupError {
        let given = match &self.keys {
            Some(keys) => {
                let names: Vec<_> = keys.names().collect();
                format!("--backup-key has {}", names.join(", "))
            }
            None => "--backup-key is not given".to_owned(),
        };
        BackupError::Key {
            store: format!("what is in '{self}'"),
            needed: needed.join(", "),
            given,
        }
    }

    /// Creates an object unless it exists.
    ///
    /// If the store lacks conditional writes, this checks for the object first. That is not atomic, but safe: each voter writes under
    /// its own random prefix, and a retry uploads the same content.
    pub(super) async fn put(&self, path: &Path, content: Bytes) -> Result<(), BackupError> {
        let lacks_conditions = &self.uploads.lacks_conditions;
        if !lacks_conditions.load(Ordering::Relaxed) {
            match self.upload(path, content.clone(), PutMode::Create).await {
                Err(error) if error.reason() == Some(Reason::NotImplemented) => {}
                put => return put,
            }
            lacks_conditions.store(true, Ordering::Relaxed);
            tracing::info!(
                place = self.address,
                "the store has no conditional writes: the node looks for each object before it creates it"
            );
        }
        let look = async {
            match self.client.get(path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(error),
                Ok(_) => Err(object_store::Error::AlreadyExists {
                    path: path.to_string(),
                    source: "it was found before the upload".into(),
                }),
            }
        };
        self.with_timeout("look for", path.as_ref(), look).await?;
        self.upload(path, content, PutMode::Overwrite).await
    }

    /// Uploads an object, with a checksum if the store demands one.
    async fn upload(&self, path: &Path, content: Bytes, mode: PutMode) -> Result<(), BackupError> {
        let needs_checksum = &self.uploads.needs_checksum;
        loop {
            let has_checksum = needs_checksum.load(Ordering::Relaxed);
            let client = self.uploads.checksummed.as_ref().filter(|_| has_checksum);
            let client = client.unwrap_or(&self.client);
            let put = client.put_opts(path, content.clone().into(), mode.clone().into());
            match self.with_timeout(CREATE, path.as_ref(), put).await {
                Err(error) if !has_checksum && error.reason() == Some(Reason::NoChecksum) => {
                    needs_checksum.store(true, Ordering::Relaxed);
                }
                put => {
                    let is_plain = put?.version.is_none();
                    self.uploads
                        .lacks_versions
                        .store(is_plain, Ordering::Relaxed);
                    return Ok(());
                }
            }
        }
    }

    /// Creates an object, encrypted if there is a key. If the object exists, the response to an earlier attempt was lost, and the
    /// object must have the same content.
    pub(crate) async fn create(&self, name: &str, content: Bytes) -> Result<(), BackupError> {
        let (store, name) = self.store_of(name);
        store.create_in_this_store(name, content).await
    }

    async fn create_in_this_store(&self, name: &str, content: Bytes) -> Result<(), BackupError> {
        let (name, put) = match &self.keys {
            Some(keys) => {
                let name = format!("{name}.{}", keys.name());
                let (keys, full, plain) =
                    (keys.clone(), self.associated_data(&name), content.clone());
                let encrypted =
                    blocking("encrypt", &name, move || keys.encrypt(&full, &plain)).await?;
                (name, encrypted)
            }
            None => (name.to_owned(), content.clone()),
        };
        match self.put(&self.path(&name), put).await {
            Err(error) if error.already_exists() => {
                if self.get_from_this_store(&name).await? == content {
                    return Ok(());
                }
                Err(BackupError::Conflict { name })
            }
            // A bucket with object lock may reject a repeated upload, so check whether the object is already there.
            Err(error @ BackupError::Refused { .. }) => match self.get_from_this_store(&name).await
            {
                Ok(there) if there == content => Ok(()),
                _ => Err(error),
            },
            put => put,
        }
    }

    /// Whether an object that [`BackupStore::create`] has made still exists.
    pub(super) async fn has(&self, name: &str) -> Result<bool, BackupError> {
        let (store, name) = self.store_of(name);
        let path = match &store.keys {
            Some(keys) => store.path(&format!("{name}.{}", keys.name())),
            None => store.path(name),
        };
        let look = async {
            match store.client.head(&path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(false),
                found => found.map(|_| true),
            }
        };
        store.with_timeout("read", name, look).await
    }

    /// The content of an object, by the name that [`BackupStore::list`] has for it.
    pub(crate) async fn get(&self, name: &str) -> Result<Bytes, BackupError> {
        let (store, name) = self.store_of(name);
        store.get_from_this_store(name).await
    }

    async fn get_from_this_store(&self, name: &str) -> Result<Bytes, BackupError> {
        let path = self.path(name);
        let read = async { self.client.get(&path).await?.bytes().await };
        let content = self.with_timeout("read", name, read).await?;
        let Some(key) = key_of(name) else {
            return Ok(content);
        };
        let Some(keys) = self.keys.clone() else {
            return Err(self.missing_key_error(&[key]));
        };
        let (key, full) = (key.to_owned(), self.associated_data(name));
        let opened = blocking("decrypt", name, move || keys.decrypt(&key, &full, content));
        opened.await?.map_err(|reason| BackupError::Damaged {
            name: name.to_owned(),
            reason,
        })
    }

    /// Returns the object's name prefixed with the backup's name, for use as associated data in encryption.
    fn associated_data(&self, name: &str) -> String {
        format!("{}/{name}", self.name)
    }

    /// Lists all objects with their names.
    pub(crate) async fn list(&self) -> Result<Vec<(String, ObjectMeta)>, BackupError> {
        let mut found = self.list_this_store().await?;
        for (jurisdiction, store) in &self.jurisdictions {
            let there = store.list_this_store().await?.into_iter();
            found.extend(there.map(|(name, object)| {
                let name = format!("{JURISDICTIONS}{jurisdiction}/{name}");
                (name, object)
            }));
        }
        found.retain(|(name, _)| {
            !is_batch(name) || split_jurisdiction(name).1 >= self.first_batch.as_str()
        });
        Ok(found)
    }

    async fn list_this_store(&self) -> Result<Vec<(String, ObjectMeta)>, BackupError> {
        let mut listed = self.client.list(Some(&self.prefix));
        let mut found = Vec::new();
        while let Some(object) = self
            .with_timeout("list", "", listed.next().map(Option::transpose))
            .await?
        {
            let parts = object.location.prefix_match(&self.prefix);
            let name: Option<Vec<_>> =
                parts.map(|parts| parts.map(|part| part.as_ref().to_owned()).collect());
            found.extend(name.map(|name| (name.join("/"), object)));
        }
        Ok(found)
    }

    /// Removes objects that are all in one store, with a timeout of [`REQUEST_TIMEOUT`]. A missing object counts as removed.
    pub(super) async fn remove(&self, names: &[String]) -> RemovalResult {
        let mut left = RemovalResult {
            count: names.len(),
            error: None,
        };
        let Some(first) = names.first() else {
            return left;
        };
        let (store, _) = self.store_of(first);
        let paths = names.iter().map(|name| self.store_of(name).1);
        let paths: Vec<_> = paths.map(|name| Ok(store.path(name))).collect();
        let paths = futures_util::stream::iter(paths).boxed();
        let mut answers = store.client.delete_stream(paths);
        let all = async {
            let mut first_error = Ok(());
            while let Some(answer) = answers.next().await {
                match answer {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {
                        left.count = left.count.saturating_sub(1);
                    }
                    Err(error) => first_error = first_error.and(Err(error)),
                }
            }
            first_error
        };
        let error = store.with_timeout("remove", "old objects", all).await.err();
        RemovalResult { error, ..left }
    }

    pub(super) async fn with_timeout<T>(
        &self,
        doing: &'static str,
        name: &str,
        asked: impl Future<Output = Result<T, object_store::Error>>,
    ) -> Result<T, BackupError> {
        let name = || name.to_owned();
        match timeout(REQUEST_TIMEOUT, asked).await {
            Ok(answer) => answer.map_err(|because| match Refusal::within(&because) {
                Some(refusal) => BackupError::Refused {
                    doing,
                    name: name(),
                    store: self.address.clone(),
                    because: Box::new(refusal),
                },
                None => BackupError::Store {
                    doing,
                    name: name(),
                    because,
                },
            }),
            Err(_) => Err(BackupError::Timeout {
                doing,
                name: name(),
            }),
        }
    }
}
