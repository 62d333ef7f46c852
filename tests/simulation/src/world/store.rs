//! The object store that has the backups of all voters. It is in memory, and outlives their restarts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult,
    Result,
};
use tidemark_history::backup::BackupStore;
use tidemark_protocol::NodeId;
use tokio::time::sleep;

use super::disk::lock;
use super::time::Time;
use crate::layout::cell_of;

/// What is wrong with the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Trouble {
    #[default]
    None,
    /// Every request fails. An upload that was under way takes effect, but its answer is lost.
    Away,
    /// Every request takes this long, and takes effect halfway.
    Slow(Duration),
}

/// A handle of the store. Its clones share the objects.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    time: Arc<Time>,
    trouble: Arc<Mutex<Trouble>>,
    objects: Arc<Mutex<BTreeMap<Path, Object>>>,
}

#[derive(Clone, Debug)]
struct Object {
    content: Bytes,
    meta: ObjectMeta,
    /// The voter that uploaded the object.
    voter: NodeId,
}

impl Store {
    pub(crate) fn new(time: Arc<Time>) -> Self {
        Self {
            time,
            trouble: Arc::default(),
            objects: Arc::default(),
        }
    }

    pub(crate) fn set_trouble(&self, trouble: Trouble) {
        *lock(&self.trouble) = trouble;
    }

    /// Returns the store as a voter's configuration has it. Each cell has its own prefix. `key` has 64 hexadecimal digits.
    pub(crate) fn for_voter(&self, voter: NodeId, key: Option<&str>) -> BackupStore {
        let store = self.clone();
        let prefix = Path::from(format!("cell-{}", cell_of(voter)));
        let store = BackupStore::simulated(Arc::new(Client { store, voter }), prefix, key);
        store.expect("a valid key")
    }

    /// Returns the objects that a voter has uploaded, by their names below its cell's prefix. Trouble has no effect on this.
    pub(crate) fn objects_of(&self, voter: NodeId) -> Vec<(String, Bytes)> {
        let objects = lock(&self.objects);
        let own = objects.iter().filter(|(_, object)| object.voter == voter);
        let named = own.filter_map(|(path, object)| {
            let (_prefix, name) = path.as_ref().split_once('/')?;
            Some((name.to_owned(), object.content.clone()))
        });
        named.collect()
    }

    /// Carries a request to the store, runs it there, and carries its answer back.
    async fn request<T>(
        &self,
        run: impl FnOnce(&mut BTreeMap<Path, Object>) -> Result<T>,
    ) -> Result<T> {
        self.travel().await?;
        let answer = run(&mut lock(&self.objects));
        self.travel().await?;
        answer
    }

    async fn travel(&self) -> Result<()> {
        let trouble = || *lock(&self.trouble);
        if let Trouble::Slow(delay) = trouble() {
            sleep(delay / 2).await;
        }
        match trouble() {
            Trouble::Away => Err(Error::Generic {
                store: "simulated",
                source: "the store is away".into(),
            }),
            Trouble::None | Trouble::Slow(_) => Ok(()),
        }
    }
}

/// One voter's client of the store. It implements the requests that a backup needs.
#[derive(Debug)]
struct Client {
    store: Store,
    voter: NodeId,
}

impl std::fmt::Display for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("simulated")
    }
}

#[async_trait]
impl ObjectStore for Client {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        if options.mode != PutMode::Create {
            return Err(unneeded("overwrite"));
        }
        let create = self.store.request(|objects| {
            if objects.contains_key(path) {
                return Err(Error::AlreadyExists {
                    path: path.to_string(),
                    source: "it was uploaded before".into(),
                });
            }
            let content = Bytes::from(payload);
            let now = UNIX_EPOCH + Duration::from_millis(self.store.time.unix_ms());
            let meta = ObjectMeta {
                location: path.clone(),
                last_modified: now.into(),
                size: content.len() as u64,
                e_tag: None,
                version: None,
            };
            let object = Object {
                content,
                meta,
                voter: self.voter,
            };
            objects.insert(path.clone(), object);
            Ok(PutResult {
                e_tag: None,
                version: None,
                extensions: Default::default(),
            })
        });
        create.await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        if options.range.is_some() {
            return Err(unneeded("read a range"));
        }
        let find = self.store.request(|objects| {
            objects.get(path).cloned().ok_or_else(|| Error::NotFound {
                path: path.to_string(),
                source: "no such object".into(),
            })
        });
        let Object { content, meta, .. } = find.await?;
        Ok(GetResult {
            payload: GetResultPayload::Stream(stream::iter([Ok(content)]).boxed()),
            range: 0..meta.size,
            meta,
            attributes: Default::default(),
            extensions: Default::default(),
        })
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.store.clone();
        stream_of(async move {
            let paths: Vec<_> = paths.try_collect().await?;
            let remove = store.request(|objects| {
                for path in &paths {
                    objects.remove(path);
                }
                Ok(paths)
            });
            remove.await
        })
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (store, prefix) = (self.store.clone(), prefix.cloned().unwrap_or_default());
        stream_of(async move {
            let list = store.request(|objects| {
                let later = objects.range(&prefix..);
                let within = later.filter(|(path, _)| path.prefix_matches(&prefix));
                Ok(within.map(|(_, object)| object.meta.clone()).collect())
            });
            list.await
        })
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Err(unneeded("upload in parts"))
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        Err(unneeded("list folders"))
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(unneeded("copy"))
    }
}

/// Turns the answer to one request into a stream of its items.
fn stream_of<T: Send + 'static>(
    answer: impl Future<Output = Result<Vec<T>>> + Send + 'static,
) -> BoxStream<'static, Result<T>> {
    let items = stream::once(answer).map_ok(|items| stream::iter(items).map(Ok));
    items.try_flatten().boxed()
}

fn unneeded(operation: &str) -> Error {
    Error::NotImplemented {
        operation: operation.to_owned(),
        implementer: "the simulated store".to_owned(),
    }
}
