//! Where copies are: a store, a name in front of all others in it, keys, and other such places for jurisdictions.
//!
//! Objects of databases whose jurisdiction has a place of its own are in that place alone. Here their names begin with
//! `jurisdictions/<jurisdiction>/`, which their names there lack.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use tokio::time::timeout;

use super::bucket::{self, Bucket, Variables};
use super::encryption::ArchiveKeys;
use super::object_names::{JURISDICTIONS, is_batch, key_of, split_jurisdiction};
use super::refusal::{Reason, Refusal, WRITABLE, is_not_writable};
use super::{BackupError, OBJECT_WAIT, apart};

/// Longest that a start waits for the store.
const ADMIT_WAIT: Duration = Duration::from_secs(5);
/// Longest that a check waits for the removal of its probe.
const PROBE_REMOVAL_WAIT: Duration = Duration::from_secs(1);
/// What an upload is called in errors.
const CREATE: &str = "create";
/// In front of the names of keys that objects of a place were encrypted with.
const KEYS: &str = "keys";

/// Where copies are.
#[derive(Clone, Debug)]
pub struct BackupStore {
    pub(super) store: Arc<dyn ObjectStore>,
    /// In front of all names.
    pub(super) prefix: Path,
    /// The same of the place in which this one is.
    pub(super) root: Path,
    /// The last part of the place's own name, by which encrypted objects know their copy.
    pub(super) name: String,
    pub(super) keys: Option<ArchiveKeys>,
    /// Places of jurisdictions.
    pub(super) jurisdictions: BTreeMap<String, BackupStore>,
    /// The URL of the place with its endpoint, for messages.
    pub(super) address: String,
    pub(super) uploads: Arc<Uploads>,
    /// Listings leave out the batches whose names sort before this one.
    pub(super) first_batch: String,
}

/// How a store takes uploads, as learned from its answers.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    /// The store does not implement `If-None-Match`.
    lacks_conditions: AtomicBool,
    /// The store demands a checksum with each upload.
    needs_checksum: AtomicBool,
    /// The client that sends one. Folders have none.
    checksummed: Option<Arc<dyn ObjectStore>>,
}

/// The objects that a removal left in the store.
#[derive(Debug, Default)]
pub(super) struct Left {
    pub(super) count: usize,
    /// Why the first of them stayed.
    pub(super) error: Option<BackupError>,
}

impl std::fmt::Display for BackupStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.store, self.prefix)
    }
}

impl BackupStore {
    /// Whether this names such a place, and no plain folder.
    pub fn is_url(place: &std::path::Path) -> bool {
        place.to_str().is_some_and(|text| text.contains("://"))
    }

    /// The place at `file:///FOLDER` or `s3://BUCKET/PREFIX`, those of jurisdictions, and the file of their keys, if what is
    /// created there is to be encrypted. Nothing is asked of them yet.
    ///
    /// Endpoint, region and keys of a bucket come by the usual variables `AWS_…`. For the place of a jurisdiction those count
    /// first that end with its name, such as `AWS_REGION_EU`. `tls_ca` is a file of authorities that stores may have their
    /// certificates from, beside those of the system and of `AWS_CA_BUNDLE`.
    pub fn open<'a>(
        url: &std::path::Path,
        jurisdictions: impl IntoIterator<Item = (&'a str, &'a std::path::Path)>,
        keys: Option<&std::path::Path>,
        tls_ca: Option<&std::path::Path>,
    ) -> Result<Self, BackupError> {
        let variables = bucket::variables();
        let keys = keys.map(ArchiveKeys::read).transpose()?;
        let with_keys = |place| Self {
            keys: keys.clone(),
            ..place
        };
        let jurisdictions = jurisdictions.into_iter().map(|(jurisdiction, url)| {
            let place = Self::locate(url, &variables, Some(jurisdiction), tls_ca)?;
            Ok((jurisdiction.to_owned(), with_keys(place)))
        });
        let jurisdictions = jurisdictions.collect::<Result<_, BackupError>>()?;
        Ok(Self {
            jurisdictions,
            ..with_keys(Self::locate(url, &variables, None, tls_ca)?)
        })
    }

    pub(super) fn locate(
        url: &std::path::Path,
        variables: &Variables,
        jurisdiction: Option<&str>,
        tls_ca: Option<&std::path::Path>,
    ) -> Result<Self, BackupError> {
        let url = &*url.to_string_lossy();
        let refuse = |reason: &str| BackupError::Url {
            url: url.to_owned(),
            reason: reason.to_owned(),
        };
        if let Some(folder) = url.strip_prefix("file://") {
            if !folder.starts_with('/') {
                return Err(refuse("a folder is named like file:///srv/tidemark"));
            }
            match std::fs::create_dir_all(folder) {
                Err(error) if is_not_writable(&error) => {
                    return Err(refuse(&format!("{error}. {WRITABLE}")));
                }
                made => made.map_err(|error| refuse(&error.to_string()))?,
            }
            let store = LocalFileSystem::new_with_prefix(folder);
            let store = store.map_err(|error| refuse(&error.to_string()))?;
            let mut place = Self::of(Arc::new(store.with_fsync(true)), Path::default());
            let name = std::path::Path::new(folder).file_name();
            place.name = name.unwrap_or_default().to_string_lossy().into_owned();
            place.address = format!("'{url}'");
            return Ok(place);
        }
        let Some(place) = url.strip_prefix("s3://") else {
            return Err(refuse("it begins with neither file:/// nor s3://"));
        };
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        if bucket.is_empty() {
            return Err(refuse("it names no bucket"));
        }
        let prefix = Path::parse(prefix.trim_end_matches('/'));
        let prefix = prefix.map_err(|error| refuse(&error.to_string()))?;
        let bucket = Bucket::open(bucket, variables, jurisdiction, tls_ca);
        let bucket = bucket.map_err(|reason| refuse(&reason))?;
        let endpoint = bucket.endpoint.as_deref().unwrap_or("AWS");
        Ok(Self {
            address: format!("'{url}' at {endpoint}"),
            uploads: Arc::new(Uploads {
                checksummed: Some(bucket.checksummed),
                ..Uploads::default()
            }),
            ..Self::of(bucket.store, prefix)
        })
    }

    /// The place in any store.
    pub fn of(store: Arc<dyn ObjectStore>, prefix: Path) -> Self {
        Self {
            address: format!("'{store}/{prefix}'"),
            uploads: Arc::default(),
            first_batch: String::new(),
            store,
            root: prefix.clone(),
            name: prefix.filename().unwrap_or_default().to_owned(),
            prefix,
            keys: None,
            jurisdictions: BTreeMap::new(),
        }
    }

    /// A place in this one.
    pub(crate) fn within(&self, name: &str) -> Self {
        let jurisdictions = self.jurisdictions.iter();
        let within =
            |(jurisdiction, place): (&String, &Self)| (jurisdiction.clone(), place.within(name));
        Self {
            store: Arc::clone(&self.store),
            prefix: self.prefix.clone().join(name),
            root: self.root.clone(),
            name: name.to_owned(),
            keys: self.keys.clone(),
            jurisdictions: jurisdictions.map(within).collect(),
            address: self.address.clone(),
            uploads: Arc::clone(&self.uploads),
            first_batch: self.first_batch.clone(),
        }
    }

    /// The addresses of this place and of those of jurisdictions, one a line.
    pub(super) fn addresses(&self) -> String {
        let lines = self.all().map(|place| format!("{}\n", place.address));
        lines.collect()
    }

    /// This place, and those of jurisdictions.
    fn all(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.jurisdictions.values())
    }

    /// Where an object is, and its name there.
    fn place_of<'n>(&self, name: &'n str) -> (&Self, &'n str) {
        let (jurisdiction, inside) = split_jurisdiction(name);
        let place = jurisdiction.and_then(|jurisdiction| self.jurisdictions.get(jurisdiction));
        place.map_or((self, name), |place| (place, inside))
    }

    fn path(&self, name: &str) -> Path {
        let parts = name.split('/');
        parts.fold(self.prefix.clone(), |path, part| path.join(part))
    }

    /// Finds out whether this node may write here, and in the places of jurisdictions.
    ///
    /// 1. Whether it has the key, if others wrote here with one. It need not have all of them: keys are changed on one node after
    ///    the other.
    /// 2. Whether the store keeps what is there: creates an object twice, under a name that nobody used before.
    pub async fn check(&self, unique: [u8; 16]) -> Result<(), BackupError> {
        for place in self.all() {
            place.check_here(unique).await?;
        }
        Ok(())
    }

    async fn check_here(&self, unique: [u8; 16]) -> Result<(), BackupError> {
        let keys = self.root.clone().join(KEYS);
        let listed = self.store.list(Some(&keys)).map_ok(|key| key.location);
        let used: Vec<_> = self.within_time("list", KEYS, listed.try_collect()).await?;
        let used: Vec<_> = used.iter().filter_map(Path::filename).collect();
        let is_known = |key: &&str| self.has_key(key);
        if !used.is_empty() && !used.iter().any(is_known) {
            return Err(self.lacks_key(&used));
        }
        let name = format!("probe/{:032x}", u128::from_be_bytes(unique));
        let probe = self.path(&name);
        self.put(&probe, Bytes::from_static(b"first")).await?;
        let again = self.put(&probe, Bytes::from_static(b"second")).await;
        // A store that refuses this keeps a few bytes.
        let _ = timeout(PROBE_REMOVAL_WAIT, self.store.delete(&probe)).await;
        match again {
            Ok(()) => return Err(BackupError::Replaces { name }),
            Err(error) if error.is_there() => {}
            // A locked bucket may refuse to overwrite before it looks at the condition.
            Err(BackupError::Refused { doing: CREATE, .. }) => {}
            Err(error) => return Err(error),
        }
        let own = self.keys.as_ref().map(ArchiveKeys::name);
        let Some(own) = own.filter(|own| !used.contains(own)) else {
            return Ok(());
        };
        match self.put(&keys.join(own), Bytes::from_static(b"used")).await {
            Err(error) if !error.is_there() => Err(error),
            _ => Ok(()),
        }
    }

    /// Fails if [`BackupStore::check`] finds, within the time that a start has, that no copy can be made. A store that does not
    /// answer, or fails for the moment, passes: the copier asks it again.
    pub(crate) async fn admit(&self, unique: [u8; 16]) -> Result<(), BackupError> {
        // Two places may be the same one, so each has a probe of its own.
        let checks = self.all().zip(0..).map(|(place, number)| {
            let unique = u128::from_be_bytes(unique).wrapping_add(number);
            timeout(ADMIT_WAIT, place.check_here(unique.to_be_bytes()))
        });
        let checks: Vec<_> = checks.collect();
        let answered = join_all(checks).await.into_iter().flatten();
        let mut errors = answered.filter_map(Result::err);
        errors.find(BackupError::is_lasting).map_or(Ok(()), Err)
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
        Err(self.lacks_key(&lacking))
    }

    fn lacks_key(&self, needed: &[&str]) -> BackupError {
        let given = match &self.keys {
            Some(keys) => {
                let names: Vec<_> = keys.names().collect();
                format!("--archive-key has {}", names.join(", "))
            }
            None => "--archive-key is not given".to_owned(),
        };
        BackupError::Key {
            place: format!("what is in '{self}'"),
            needed: needed.join(", "),
            given,
        }
    }

    /// Creates an object unless it exists.
    ///
    /// A store without conditions is asked for the object first. That leaves a gap between the two requests, but only for two
    /// writers of one name. Each history folder draws the name of its copy, so it is the only writer there, and a repeated
    /// upload has the same content.
    async fn put(&self, path: &Path, content: Bytes) -> Result<(), BackupError> {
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
            match self.store.get(path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(error),
                Ok(_) => Err(object_store::Error::AlreadyExists {
                    path: path.to_string(),
                    source: "it was found before the upload".into(),
                }),
            }
        };
        self.within_time("look for", path.as_ref(), look).await?;
        self.upload(path, content, PutMode::Overwrite).await
    }

    /// Uploads an object, with a checksum if the store demands one.
    async fn upload(&self, path: &Path, content: Bytes, mode: PutMode) -> Result<(), BackupError> {
        let Uploads {
            needs_checksum,
            checksummed,
            ..
        } = &*self.uploads;
        loop {
            let has_checksum = needs_checksum.load(Ordering::Relaxed);
            let store = checksummed.as_ref().filter(|_| has_checksum);
            let store = store.unwrap_or(&self.store);
            let put = store.put_opts(path, content.clone().into(), mode.clone().into());
            match self.within_time(CREATE, path.as_ref(), put).await {
                Err(error) if !has_checksum && error.reason() == Some(Reason::NoChecksum) => {
                    needs_checksum.store(true, Ordering::Relaxed);
                }
                put => return put.map(drop),
            }
        }
    }

    /// Creates an object, encrypted if there is a key. One that is there already must have the same content: the answer to an
    /// earlier try was lost.
    pub(crate) async fn create(&self, name: &str, content: Bytes) -> Result<(), BackupError> {
        let (place, name) = self.place_of(name);
        place.create_here(name, content).await
    }

    async fn create_here(&self, name: &str, content: Bytes) -> Result<(), BackupError> {
        let (name, put) = match &self.keys {
            Some(keys) => {
                let name = format!("{name}.{}", keys.name());
                let (keys, full, plain) = (keys.clone(), self.full(&name), content.clone());
                let sealed = apart("encrypt", &name, move || keys.seal(&full, &plain)).await?;
                (name, sealed)
            }
            None => (name.to_owned(), content.clone()),
        };
        match self.put(&self.path(&name), put).await {
            Err(error) if error.is_there() => {
                if self.get_here(&name).await? == content {
                    return Ok(());
                }
                Err(BackupError::Taken { name })
            }
            // A locked bucket may answer so to a repeated upload.
            Err(error @ BackupError::Refused { .. }) => match self.get_here(&name).await {
                Ok(there) if there == content => Ok(()),
                _ => Err(error),
            },
            put => put,
        }
    }

    /// The content of an object, by the name that [`BackupStore::list`] has for it.
    pub(crate) async fn get(&self, name: &str) -> Result<Bytes, BackupError> {
        let (place, name) = self.place_of(name);
        place.get_here(name).await
    }

    async fn get_here(&self, name: &str) -> Result<Bytes, BackupError> {
        let path = self.path(name);
        let read = async { self.store.get(&path).await?.bytes().await };
        let content = self.within_time("read", name, read).await?;
        let Some(key) = key_of(name) else {
            return Ok(content);
        };
        let Some(keys) = self.keys.clone() else {
            return Err(self.lacks_key(&[key]));
        };
        let (key, full) = (key.to_owned(), self.full(name));
        let opened = apart("decrypt", name, move || keys.open(&key, &full, content));
        opened.await?.map_err(|reason| BackupError::Damaged {
            name: name.to_owned(),
            reason,
        })
    }

    /// What an encrypted object is bound to.
    fn full(&self, name: &str) -> String {
        format!("{}/{name}", self.name)
    }

    /// All objects, each by its name.
    pub(crate) async fn list(&self) -> Result<Vec<(String, ObjectMeta)>, BackupError> {
        let mut found = self.list_here().await?;
        for (jurisdiction, place) in &self.jurisdictions {
            let there = place.list_here().await?.into_iter();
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

    async fn list_here(&self) -> Result<Vec<(String, ObjectMeta)>, BackupError> {
        let mut listed = self.store.list(Some(&self.prefix));
        let mut found = Vec::new();
        while let Some(object) = self
            .within_time("list", "", listed.next().map(Option::transpose))
            .await?
        {
            let parts = object.location.prefix_match(&self.prefix);
            let name: Option<Vec<_>> =
                parts.map(|parts| parts.map(|part| part.as_ref().to_owned()).collect());
            found.extend(name.map(|name| (name.join("/"), object)));
        }
        Ok(found)
    }

    /// Removes objects that are all in one place, as far as the store does so within [`OBJECT_WAIT`]. One that is gone already
    /// counts as removed.
    pub(super) async fn remove(&self, names: &[String]) -> Left {
        let mut left = Left {
            count: names.len(),
            error: None,
        };
        let Some(first) = names.first() else {
            return left;
        };
        let (place, _) = self.place_of(first);
        let paths = names.iter().map(|name| self.place_of(name).1);
        let paths: Vec<_> = paths.map(|name| Ok(place.path(name))).collect();
        let paths = futures_util::stream::iter(paths).boxed();
        let mut answers = place.store.delete_stream(paths);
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
        let error = place.within_time("remove", "old objects", all).await.err();
        Left { error, ..left }
    }

    async fn within_time<T>(
        &self,
        doing: &'static str,
        name: &str,
        asked: impl Future<Output = Result<T, object_store::Error>>,
    ) -> Result<T, BackupError> {
        let name = || name.to_owned();
        match timeout(OBJECT_WAIT, asked).await {
            Ok(answer) => answer.map_err(|because| match Refusal::within(&because) {
                Some(refusal) => BackupError::Refused {
                    doing,
                    name: name(),
                    place: self.address.clone(),
                    because: Box::new(refusal),
                },
                None => BackupError::Store {
                    doing,
                    name: name(),
                    because,
                },
            }),
            Err(_) => Err(BackupError::Silent {
                doing,
                name: name(),
            }),
        }
    }
}
