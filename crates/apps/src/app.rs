//! The apps of a node. They may change while it runs.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use tidemark_host::{DiskPath, Environment};
use tokio::sync::watch;

use crate::account::Accounts;
use crate::keys::Keys;
use crate::settings::{self, Settings, UserLimits};
use crate::test_users::TestUsers;

/// All apps of a node, by name. Clones share them.
#[derive(Clone, Default, Debug)]
pub struct Apps {
    all: watch::Sender<BTreeMap<String, Arc<App>>>,
    test_users: Option<Arc<TestUsers>>,
}

/// One issuer, and the databases that its users reach.
#[derive(derive_more::Debug)]
#[debug("App({name})")]
pub struct App {
    pub name: String,
    pub(crate) settings: Settings,
    /// An app that has only test users has none. Apps with the same source of keys share them.
    pub(crate) keys: Option<Arc<Keys>>,
    pub(crate) test_users: Option<Arc<TestUsers>>,
    pub(crate) accounts: Accounts,
    /// The file no longer has these settings, so what they have admitted must be checked anew.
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
        let folder = path.parent().unwrap_or(Path::new(""));
        let mut wanted = settings::parse(text, self.has_test_users())?;
        let mut all = self.all.borrow().clone();
        all.retain(|name, app| wanted.get(name) == Some(&app.settings));
        wanted.retain(|name, _| !all.contains_key(name));
        for (name, settings) in wanted {
            let source = settings.key_source(folder);
            let source = source.map_err(|it| format!("app '{name}': {it}"))?;
            let keys = match all.values().find(|it| it.settings.has_keys_of(&settings)) {
                Some(other) => other.keys.clone(),
                None => source.map(|it| Arc::new(Keys::new(it))),
            };
            let app = App {
                keys,
                name: name.clone(),
                settings,
                test_users: self.test_users.clone(),
                accounts: Accounts::default(),
                is_replaced: AtomicBool::new(false),
            };
            all.insert(name, Arc::new(app));
        }
        for (name, old) in self.all.send_replace(all) {
            let is_kept = self.get(&name).is_some_and(|new| Arc::ptr_eq(&new, &old));
            old.is_replaced.store(!is_kept, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Keeps the keys of all apps up to date, and stores them in `folder`.
    pub async fn keep_keys(self, folder: DiskPath, environment: Environment) -> Infallible {
        let mut changes = self.all.subscribe();
        loop {
            let apps = Vec::from_iter(changes.borrow_and_update().values().cloned());
            // The first app of those that share their keys fetches them.
            let is_first = |(at, app): &(usize, &Arc<App>)| {
                let mut earlier = apps[..*at].iter();
                !earlier.any(|it| it.settings.has_keys_of(&app.settings))
            };
            let each = apps
                .iter()
                .enumerate()
                .filter(is_first)
                .filter_map(|(_, app)| {
                    Some(app.keys.as_ref()?.keep(&app.name, &folder, &environment))
                });
            let all = join_all(Vec::from_iter(each));
            tokio::select! {
                _ = changes.changed() => {}
                () = async { all.await; pending().await } => {}
            }
        }
    }
}

impl App {
    pub fn limits(&self) -> &UserLimits {
        &self.settings.limits
    }

    /// Returns the template from which its databases are created on first use.
    pub fn template(&self) -> Option<&str> {
        self.settings.template.as_deref()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// At stake: a key that the issuer has withdrawn, and that still opens an app which is seldom used.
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
