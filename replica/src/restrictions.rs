//! Keeps the revoked tokens and the restrictions that a source sends ahead of the transactions which followed them.
//!
//! The catalogue, the settings and the listings have them too, but may reach the disk later than those transactions. So both files
//! here are durable before such a transaction is applied, and no crash shows it to a token that has lost its rights. What a source
//! has sent counts at once, even if its file cannot be written.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tidemark_host::DiskPath;
use tidemark_protocol::attributes::{DatabaseAccess, Restrictions};
use tidemark_protocol::node::Revocations;
use tidemark_replication::stream::Restricted;

use crate::demand::files::{RESTRICTIONS, REVOKED, load, replace};

/// The revoked tokens that the source of one stream has listed.
#[derive(Debug)]
pub(crate) struct RevokedTokens {
    path: DiskPath,
    listed: Mutex<Revocations>,
    /// What the file holds. It is locked while the file is written.
    stored: Mutex<Revocations>,
}

impl RevokedTokens {
    /// Reads the file in a stream's directory.
    pub(crate) fn open(directory: &DiskPath) -> io::Result<Self> {
        let path = directory.join(REVOKED);
        let stored = Arc::new(load(&path)?.unwrap_or_default());
        Ok(Self {
            path,
            listed: Mutex::new(Arc::clone(&stored)),
            stored: Mutex::new(stored),
        })
    }

    pub(crate) fn all(&self) -> Revocations {
        self.listed.lock().clone()
    }

    pub(crate) fn contains(&self, token: &str) -> bool {
        self.listed.lock().contains_key(token)
    }

    /// Takes a source's list. A parent may lag behind an earlier source, so its list only adds tokens.
    pub(crate) fn set(&self, tokens: Revocations, is_from_parent: bool) {
        let mut listed = self.listed.lock();
        match is_from_parent {
            true => Arc::make_mut(&mut listed).extend(Arc::unwrap_or_clone(tokens)),
            false => *listed = tokens,
        }
    }

    /// Makes the list durable. Blocks.
    pub(crate) fn store(&self) -> io::Result<()> {
        let mut stored = self.stored.lock();
        let listed = self.all();
        if *stored != listed {
            replace(&self.path, &*listed)?;
            *stored = listed;
        }
        Ok(())
    }
}

/// The restrictions that a source has named for one copy. The box keeps a copy without any small.
#[derive(Debug, Default)]
pub(crate) struct NamedRestrictions(Mutex<Option<Box<Named>>>);

#[derive(Debug)]
struct Named {
    newest: Restricted,
    /// What the file holds.
    stored: Option<Restricted>,
}

impl NamedRestrictions {
    pub(crate) fn get(&self) -> Option<Restricted> {
        self.0.lock().as_ref().map(|it| it.newest)
    }

    pub(crate) fn set(&self, newest: Restricted) {
        let mut named = self.0.lock();
        let stored = named.as_ref().and_then(|it| it.stored);
        *named = Some(Box::new(Named { newest, stored }));
    }

    /// Reads the file in a copy's directory, unless a source has named restrictions meanwhile. Blocks.
    pub(crate) fn load(&self, directory: &DiskPath) -> io::Result<()> {
        if let Some(newest) = load(&directory.join(RESTRICTIONS))? {
            let stored = Some(newest);
            (self.0.lock()).get_or_insert_with(|| Box::new(Named { newest, stored }));
        }
        Ok(())
    }

    /// Makes the restrictions durable, if they deny more than the file does. Blocks.
    pub(crate) fn store(&self, directory: impl FnOnce() -> DiskPath) -> io::Result<()> {
        let due = (self.0.lock().as_ref()).and_then(|it| it.is_due().then_some(it.newest));
        let Some(restricted) = due else {
            return Ok(());
        };
        replace(&directory().join(RESTRICTIONS), &restricted)?;
        if let Some(named) = &mut *self.0.lock() {
            named.stored = Some(restricted);
        }
        Ok(())
    }
}

impl Named {
    /// A source names the restrictions again after any change of its catalogue. The newer position matters only for a suspension,
    /// which may have ended and begun again. The two numbers only grow, so every later catalogue has them.
    fn is_due(&self) -> bool {
        let numbers = |it: Restrictions| (it.token_generation, it.users_since_ms);
        let stored = self.stored.map(|it| it.restrictions).unwrap_or_default();
        match self.newest.restrictions.access {
            DatabaseAccess::Full => numbers(self.newest.restrictions) != numbers(stored),
            DatabaseAccess::Read | DatabaseAccess::None => self.stored != Some(self.newest),
        }
    }
}
