//! Fetches and caches a JWT issuer's public keys.
//!
//! A background task fetches them periodically and when a token names an unknown key, but at most once per [`FETCH_GAP_MIN`]. Requests only
//! wait for that task, so a client's disconnect cannot cancel a fetch. The last good key set is cached on disk and stays valid for a
//! day, to survive issuer outages and node restarts.
//!
//! An outdated cache file could contain a revoked key. So it is deleted when no app uses it, or when overwriting it fails.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use hyper::header::{ACCEPT, USER_AGENT};
use hyper::{Request, Uri};
use serde::{Deserialize, Serialize};
use tidemark_host::{DiskPath, Environment, if_exists, on_thread};
use tidemark_net::{HttpClient, HttpOptions, TlsConnector, Trust};
use tidemark_protocol::{Failure, failure_texts, with_causes};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::key_set::{ALGORITHMS, Key, KeySet};
use crate::token::invalid_token;

const REFRESH_INTERVAL: Duration = Duration::from_secs(600);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const FETCH_GAP_MIN: Duration = Duration::from_secs(5);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const SET_TTL_MS: u64 = 24 * 3600 * 1000;
const SET_BYTES_MAX: usize = 1 << 20;

/// The place from which a node reads an issuer's key set.
#[derive(Debug)]
pub(crate) enum KeySource {
    Url { url: Uri, trust: Trust },
    File(PathBuf),
}

impl KeySource {
    /// Returns the path of the CA certificate file, and the content that this source trusts.
    pub(crate) fn authorities(&self) -> Option<(PathBuf, Vec<u8>)> {
        match self {
            Self::Url { trust, .. } => trust.first_read().cloned(),
            Self::File(_) => None,
        }
    }

    /// Returns the name of the key set's cache file. It differs between sources, even if only their CA certificates differ.
    fn name(&self) -> String {
        crate::short_hash(&match self {
            Self::Url { url, trust } => {
                let authorities = trust.first_read().map_or(&[][..], |(_, content)| content);
                format!("{url}\n{}", String::from_utf8_lossy(authorities))
            }
            Self::File(path) => path.display().to_string(),
        })
    }
}

#[derive(Debug)]
pub(crate) struct Keys {
    source: KeySource,
    /// A hash that identifies the source. It is also the name of the cache file.
    pub(crate) name: String,
    /// The last good set, and when it was fetched, in milliseconds since 1970.
    current: ArcSwapOption<(KeySet, u64)>,
    /// The time when the last fetch ended, and whether it succeeded.
    last_fetch: watch::Sender<Option<(Instant, bool)>>,
    fetch_requested: Notify,
}

/// A key set as cached on this node's disk.
#[derive(Serialize, Deserialize)]
struct CachedKeySet {
    fetched_ms: u64,
    /// The JSON that the issuer returned.
    set: String,
}

impl Keys {
    pub(crate) fn new(source: KeySource) -> Self {
        Self {
            name: source.name(),
            source,
            current: ArcSwapOption::empty(),
            last_fetch: watch::Sender::new(None),
            fetch_requested: Notify::new(),
        }
    }

    /// Returns the key that a token names. If it is unknown, this waits for a fetch, unless the last one was too recent.
    pub(crate) async fn find(
        &self,
        id: Option<&str>,
        algorithm: &str,
        now_ms: u64,
    ) -> Result<Arc<Key>, Failure> {
        let known = || {
            self.with_set(now_ms, |set| set.find(id, algorithm).cloned())
                .flatten()
        };
        let mut fetches = self.last_fetch.subscribe();
        let last = *fetches.borrow_and_update();
        if let Some(key) = known() {
            return Ok(key);
        }
        if last.is_some_and(|(ended, _)| ended.elapsed() < FETCH_GAP_MIN) {
            return Err(unavailable());
        }
        self.fetch_requested.notify_waiters();
        // The key set cached on disk may be loaded before the fetch ends.
        let ended = fetches.wait_for(|now| *now != last || known().is_some());
        let has_ended = timeout(2 * FETCH_TIMEOUT, ended).await.is_ok();
        let is_fresh = has_ended
            && fetches
                .borrow()
                .is_some_and(|(_, has_succeeded)| has_succeeded);
        known().ok_or_else(|| match is_fresh {
            true => invalid_token(&format!(
                "names a key (kid) that its issuer does not list, or that is not for {ALGORITHMS}"
            )),
            false => unavailable(),
        })
    }

    /// Fails unless `key`, which verified a token earlier, is still valid.
    pub(crate) fn check(&self, key: &Arc<Key>, now_ms: u64) -> Result<(), Failure> {
        match self.with_set(now_ms, |set| set.has(key)) {
            Some(true) => Ok(()),
            Some(false) => Err(invalid_token(
                "was signed with a key that its issuer has withdrawn",
            )),
            None => Err(unavailable()),
        }
    }

    fn with_set<T>(&self, now_ms: u64, read: impl FnOnce(&KeySet) -> T) -> Option<T> {
        let current = self.current.load();
        let (set, fetched_ms) = current.as_deref()?;
        (now_ms.abs_diff(*fetched_ms) < SET_TTL_MS).then(|| read(set))
    }

    /// Refreshes the keys of the app `name` forever. A key set from a URL is cached in `folder`.
    pub(crate) async fn refresh(
        &self,
        name: &str,
        folder: &DiskPath,
        environment: &Environment,
    ) -> ! {
        let (file, interval) = match &self.source {
            KeySource::Url { .. } => (Some(folder.join(&self.name)), REFRESH_INTERVAL),
            KeySource::File(_) => (None, Duration::ZERO),
        };
        if let Some(file) = file.clone().filter(|_| self.current.load().is_none()) {
            let stored = on_thread(&*environment.threads, move || load(&file)).await;
            if let Some(stored) = stored.flatten() {
                self.current.store(Some(Arc::new(stored)));
                self.last_fetch.send_modify(|_| ());
            }
        }
        loop {
            let fetched = self
                .fetch()
                .await
                .and_then(|text| Ok((KeySet::parse(text.as_bytes())?, text)));
            let (ended, fetched_ms) = (Instant::now(), environment.clock.unix_ms());
            let has_failed_before = self.last_fetch.borrow().is_some_and(|it| !it.1);
            let stored = match fetched {
                Ok((set, text)) => {
                    if set.is_empty() {
                        warn!(
                            app = name,
                            "the issuer lists no key for {ALGORITHMS}, so all its tokens are refused"
                        );
                    } else if has_failed_before {
                        info!(app = name, "the issuer's keys were fetched again");
                    }
                    self.current.store(Some(Arc::new((set, fetched_ms))));
                    Some(CachedKeySet {
                        fetched_ms,
                        set: text,
                    })
                }
                Err(error) => {
                    let effect = match self.with_set(fetched_ms, |_| ()) {
                        Some(()) => "the last ones count for a day",
                        None => "its users get 503",
                    };
                    warn!(
                        app = name,
                        error, "the issuer's keys cannot be fetched; {effect}"
                    );
                    None
                }
            };
            // Subscribe before sleeping, so that a fetch requested just as the pause ends is not missed.
            let fetch_requested = self.fetch_requested.notified();
            self.last_fetch
                .send_replace(Some((ended, stored.is_some())));
            let interval = if stored.is_some() {
                interval
            } else {
                RETRY_INTERVAL
            };
            if let Some((file, stored)) = file.clone().zip(stored)
                && let Some(Err(error)) =
                    on_thread(&*environment.threads, move || store(&file, &stored)).await
            {
                warn!(app = name, %error, "the issuer's keys cannot be stored, so a restart may need the issuer");
            }
            sleep(FETCH_GAP_MIN.saturating_sub(ended.elapsed())).await;
            let _ = timeout(interval.saturating_sub(FETCH_GAP_MIN), fetch_requested).await;
        }
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "settings are not on the node's disk"
    )]
    async fn fetch(&self) -> Result<String, String> {
        let bytes = match &self.source {
            KeySource::File(path) => {
                let owned = path.clone();
                let file = tidemark_host::spawn_blocking(move || std::fs::read(owned)).await;
                file.unwrap_or_else(|error| Err(error.into()))
                    .map(|it| tidemark_host::credential_text(&it).into_bytes())
                    .map_err(|error| format!("read '{}': {error}", path.display()))?
            }
            KeySource::Url { url, trust } => get(url, trust)
                .await
                .map_err(|reason| format!("get {url}: {reason}"))?,
        };
        String::from_utf8(bytes).map_err(|_| "the keys are not text in UTF-8".to_owned())
    }
}

/// Downloads a key set. Sends no client certificate, and follows no redirect.
async fn get(url: &Uri, trust: &Trust) -> Result<Vec<u8>, String> {
    let options = HttpOptions {
        connect_wait: FETCH_TIMEOUT,
        idle_max: Duration::ZERO,
        idle_count_max: 0,
    };
    let client = HttpClient::new(Arc::new(TlsConnector::new(trust.clone(), None)), options);
    let request = Request::get(url)
        .header(ACCEPT, "application/jwk-set+json, application/json")
        .header(USER_AGENT, "tidemark");
    let request = request
        .body(String::new())
        .map_err(|error| error.to_string())?;
    let answer = client.exchange(request, FETCH_TIMEOUT, SET_BYTES_MAX).await;
    let answer = answer.map_err(|error| with_causes(&error))?;
    match answer.status() {
        status if status.is_success() => Ok(answer.into_body().into()),
        status if status.is_redirection() => {
            Err(format!("{status}: name the URL that it leads to"))
        }
        status => Err(status.to_string()),
    }
}

/// Reads a cached key set. Errors are ignored, since the set can be fetched from the issuer.
fn read(file: &DiskPath) -> Option<CachedKeySet> {
    serde_json::from_slice(&if_exists(file.read()).ok()??).ok()
}

fn load(file: &DiskPath) -> Option<(KeySet, u64)> {
    let stored = read(file)?;
    Some((
        KeySet::parse(stored.set.as_bytes()).ok()?,
        stored.fetched_ms,
    ))
}

/// Discards the cached key sets that are not in `names`.
pub(crate) fn discard_others(folder: &DiskPath, names: &[String]) -> std::io::Result<()> {
    let files = if_exists(folder.list())?.unwrap_or_default();
    let others = files
        .iter()
        .filter(|file| !names.iter().any(|it| it == file.name()));
    others.map(discard).fold(Ok(()), Result::and)
}

/// Durably removes a cached key set. If that fails, as in a read-only folder, empties the file instead.
fn discard(file: &DiskPath) -> std::io::Result<()> {
    match file.remove_file() {
        Ok(()) => file.parent().expect("it is in a folder").sync(),
        Err(_) => file.write("").and_then(|()| file.sync()),
    }
}

fn store(file: &DiskPath, stored: &CachedKeySet) -> std::io::Result<()> {
    let written = write(file, stored);
    if written.is_err() && read(file).is_some_and(|old| old.set != stored.set) {
        discard(file)?;
    }
    written
}

fn write(file: &DiskPath, stored: &CachedKeySet) -> std::io::Result<()> {
    let folder = file.parent().expect("it is in a folder");
    // Fail early on a full disk: on a voter, the write would block and use up reserved space.
    if folder
        .parent()
        .is_some_and(|it| it.space().is_ok_and(|space| space.free_for_growth() == 0))
    {
        return Err(std::io::ErrorKind::StorageFull.into());
    }
    folder.create_dir_all()?;
    file.replace(&serde_json::to_vec(stored)?)
}

fn unavailable() -> Failure {
    failure_texts::no_key().retry_after(Duration::from_secs(1))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;

    use super::*;

    fn set(text: &str) -> CachedKeySet {
        CachedKeySet {
            fetched_ms: 1,
            set: text.to_owned(),
        }
    }

    #[test]
    fn set_is_discarded_if_a_newer_one_cannot_replace_it_or_no_app_has_its_source() {
        let home = TempDir::new().unwrap();
        let [file, used, unused] = ["file", "used", "unused"].map(|it| home.path().join(it));
        for path in [&file, &used, &unused] {
            store(path, &set("old")).unwrap();
        }
        discard_others(home.path(), &["file", "used"].map(str::to_owned)).unwrap();
        file.with_extension("new").create_dir().unwrap();
        store(&file, &set("old")).unwrap_err();
        assert!(file.exists());
        store(&file, &set("new")).unwrap_err();
        assert!(!file.exists() && used.exists() && !unused.exists());
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_key_waits_for_the_first_fetch_and_not_only_for_the_stored_set() {
        let keys = Keys::new(KeySource::File(PathBuf::new()));
        let mut found = std::pin::pin!(keys.find(Some("new"), "EdDSA", 0));
        timeout(FETCH_GAP_MIN / 2, &mut found).await.unwrap_err();
        keys.last_fetch.send_modify(|_| ());
        timeout(FETCH_GAP_MIN / 2, &mut found).await.unwrap_err();
        keys.last_fetch.send_replace(Some((Instant::now(), true)));
        assert!(found.await.unwrap_err().message.contains("does not list"));
    }
}
