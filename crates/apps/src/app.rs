//! The apps of a node, reloadable at run time. An app lets the end users of one JWT issuer access databases.

use std::collections::BTreeMap;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use tidemark_host::{DiskPath, Environment, on_thread};
use tidemark_net::follow_files;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::account::Accounts;
use crate::keys::{KeySource, Keys, discard_others};
use crate::settings::{self, Settings};
use crate::test_users::TestUsers;

/// All apps of a node, by name. Clones share them.
#[derive(Clone, Default, Debug)]
pub struct Apps {
    all: watch::Sender<BTreeMap<String, Arc<App>>>,
    /// The path and the text of the file that is in effect. It is locked during any change.
    file: Arc<Mutex<(PathBuf, String)>>,
    test_users: Option<Arc<TestUsers>>,
}

/// One token issuer, and the databases that its users may access.
#[derive(derive_more::Debug)]
#[debug("App({name})")]
pub struct App {
    pub name: String,
    /// The JWT claims that the app uses besides the subject, as an ASCII JSON array of names or JSON pointers. A client compares
    /// these claims to distinguish a renewed token from a token for another organisation.
    pub claims_json: String,
    pub(crate) settings: Settings,
    /// The issuer's keys, shared by apps with the same key source. `None` if the app has only test users.
    pub(crate) keys: Option<Arc<Keys>>,
    /// The path and content of the CA certificate file. Apps that share their keys may name different files.
    authorities: Option<(PathBuf, Vec<u8>)>,
    pub(crate) test_users: Option<Arc<TestUsers>>,
    pub(crate) accounts: Accounts,
    /// Set once a reload has changed or removed this app. Users that it admitted must then be checked again.
    pub(crate) is_replaced: AtomicBool,
}

impl Apps {
    /// Returns apps that also accept test users, whose key is derived from `secret`. Anybody may become such a user.
    pub fn with_test_users(secret: &str) -> Self {
        Self {
            test_users: Some(Arc::new(TestUsers::new(secret))),
            ..Self::default()
        }
    }

    pub fn has_test_users(&self) -> bool {
        self.test_users.is_some()
    }

    pub fn get(&self, name: &str) -> Option<Arc<App>> {
        self.all.borrow().get(name).cloned()
    }

    /// Puts the `text` of the file at `path` into effect. If it is invalid, nothing changes. Unchanged apps keep their users.
    pub fn load(&self, path: &Path, text: &str) -> Result<(), String> {
        let mut file = self.file.lock();
        self.apply(path, text)?;
        *file = (path.to_owned(), text.to_owned());
        Ok(())
    }

    /// Reloads the files that the apps refer to whenever this app's CA certificate file changes.
    async fn watch_ca_file(&self, app: &App) {
        if let Some((path, content)) = &app.authorities {
            follow_files(&[path], vec![content.clone()], |_| {
                info!(app = app.name, "the authorities of the app were changed");
                self.reload();
            })
            .await;
        }
    }

    fn reload(&self) {
        let file = self.file.lock();
        self.apply(&file.0, &file.1)
            .expect("all of its apps are in effect");
    }

    /// Replaces the apps with those in `text`. If an unchanged app's key file is unusable, it keeps its keys and is no error.
    fn apply(&self, path: &Path, text: &str) -> Result<(), String> {
        let folder = path.parent().unwrap_or(Path::new(""));
        let (old, mut all) = (self.all.borrow().clone(), BTreeMap::<_, Arc<App>>::new());
        for (name, settings) in settings::parse(text, self.has_test_users())? {
            let present = old.get(&name).filter(|it| it.settings == settings);
            let source = settings.key_source(folder);
            let authorities = source.iter().flatten().find_map(KeySource::authorities);
            let keys = match (source, present) {
                (Ok(source), _) => source.map(Keys::new).map(|new| {
                    let mut known = old.values().chain(all.values()).flat_map(|it| &it.keys);
                    let same = known.find(|it| it.name == new.name).cloned();
                    same.unwrap_or_else(|| Arc::new(new))
                }),
                (Err(error), Some(present)) => {
                    warn!(
                        app = name,
                        error, "a file of the app cannot be used; what it had counts on"
                    );
                    present.keys.clone()
                }
                (Err(error), None) => return Err(format!("app '{name}': {error}")),
            };
            let address = |keys: &Option<Arc<Keys>>| keys.as_ref().map(Arc::as_ptr);
            let app = match present.filter(|it| address(&it.keys) == address(&keys)) {
                Some(unchanged) => Arc::clone(unchanged),
                None => Arc::new(App {
                    keys,
                    authorities,
                    name: name.clone(),
                    claims_json: settings.claims_json(self.has_test_users()),
                    settings,
                    test_users: self.test_users.clone(),
                    accounts: Accounts::default(),
                    is_replaced: AtomicBool::new(false),
                }),
            };
            all.insert(name, app);
        }
        // Publish nothing if no app changed, because that would make all apps fetch their keys again.
        if all
            .values()
            .map(Arc::as_ptr)
            .eq(old.values().map(Arc::as_ptr))
        {
            return Ok(());
        }
        for (name, old) in self.all.send_replace(all) {
            let is_kept = self.get(&name).is_some_and(|new| Arc::ptr_eq(&new, &old));
            old.is_replaced.store(!is_kept, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Keeps the keys of all apps up to date, and stores them in `folder`.
    pub async fn refresh_keys(self, folder: DiskPath, environment: Environment) -> ! {
        let mut changes = self.all.subscribe();
        loop {
            let apps = Vec::from_iter(changes.borrow_and_update().values().cloned());
            // Fetch each key source once, even if several apps share it.
            let with_keys = apps
                .iter()
                .filter_map(|app| Some((app, app.keys.as_ref()?)));
            let sources = BTreeMap::from_iter(with_keys.map(|it| (it.1.name.clone(), it)));
            let (stored, names) = (folder.clone(), Vec::from_iter(sources.keys().cloned()));
            let discard = move || discard_others(&stored, &names);
            if let Some(Err(error)) = on_thread(&*environment.threads, discard).await {
                warn!(%error, "cannot remove the stored keys of former apps: remove '{folder}'");
            }
            let keep = sources
                .values()
                .map(|(app, keys)| keys.refresh(&app.name, &folder, &environment));
            let follow = apps.iter().map(|app| self.watch_ca_file(app));
            let all = join(
                join_all(Vec::from_iter(keep)),
                join_all(Vec::from_iter(follow)),
            );
            tokio::select! {
                _ = changes.changed() => {}
                () = async { all.await; pending().await } => {}
            }
        }
    }
}

impl App {
    /// Returns how long a shared cache may serve a visitor's answer, if at all.
    pub fn max_age(&self) -> Option<Duration> {
        self.settings.visitors?.max_age.filter(|it| !it.is_zero())
    }

    /// Returns the template from which the app's databases are created on first use.
    pub fn template(&self) -> Option<&str> {
        self.settings.template.as_deref()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn app_gets_new_keys_when_its_authorities_change_also_if_those_of_another_are_gone() {
        let (home, apps) = (tidemark_host::TempDir::new().unwrap(), Apps::default());
        let renew = || {
            let made = rcgen::generate_simple_self_signed(["id.example".to_owned()]);
            home.path()
                .join("a.pem")
                .write(made.unwrap().cert.pem())
                .unwrap();
        };
        renew();
        let (own, other) = (home.path().join("a.pem"), home.path().join("b.pem"));
        own.copy(&other).unwrap();
        let table = |name| {
            format!(
                "[{name}]\nissuer = 'i'\nkeys = 'https://localhost:1/{name}'\nauthorities = '{name}.pem'\nrequire.aud = 'a'\ndatabase = '{name}'\n"
            )
        };
        apps.load(&home.path().join("apps.toml"), &(table("a") + &table("b")))
            .unwrap();
        other.remove_file().unwrap();
        let first = apps.get("a").unwrap();
        apps.reload();
        assert!(Arc::ptr_eq(&first, &apps.get("a").unwrap()));

        renew();
        let keys = first.keys.as_ref().unwrap();
        let following = apps.watch_ca_file(&first);
        tokio::time::timeout(Duration::from_secs(10), following)
            .await
            .unwrap_err();
        assert!(first.is_replaced.load(Ordering::Relaxed));
        assert_ne!(
            apps.get("a").unwrap().keys.as_ref().unwrap().name,
            keys.name
        );
    }

    /// Without sharing, a rarely used app could still accept a key that the issuer has withdrawn.
    #[test]
    fn apps_with_one_source_share_its_keys_also_across_changes() {
        let apps = Apps::default();
        let load = |all: &[(&str, u16)]| {
            let table = |(name, port): &(&str, u16)| {
                format!(
                    "[{name}]\nissuer = 'i'\nkeys = 'http://localhost:{port}'\nrequire.aud = 'a'\ndatabase = '{name}'\n"
                )
            };
            let text = String::from_iter(all.iter().map(table));
            apps.load(Path::new("apps.toml"), &text).unwrap();
        };
        let keys = |name| apps.get(name).unwrap().keys.clone().unwrap();
        load(&[("b", 1), ("c", 1), ("d", 2)]);
        assert!(Arc::ptr_eq(&keys("b"), &keys("c")) && !Arc::ptr_eq(&keys("b"), &keys("d")));
        let first = keys("b");
        load(&[("a", 1), ("b", 2), ("c", 1), ("d", 2)]);
        assert!(Arc::ptr_eq(&keys("a"), &first) && Arc::ptr_eq(&keys("b"), &keys("d")));
    }
}
