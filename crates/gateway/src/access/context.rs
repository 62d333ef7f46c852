//! The principal and the permissions of the current request, as a task-local value.
//!
//! Trap: outside [`with_context`] nothing is allowed. Work that continues in a task of its own takes the request's rights
//! along by [`inherit_context`].

use std::cell::{Cell, OnceCell};
use std::sync::Arc;

use tidemark_protocol::{DatabaseId, Failure, Right, Rights};

use super::Grants;
use super::audit::Principal;

/// What the token of a request allows.
#[derive(Clone, Debug)]
pub(crate) enum Permissions {
    /// The request has a token from the token file, or needs none.
    All,
    /// The request has a signed token with these grants.
    Granted(Arc<Grants>),
    None,
}

tokio::task_local! {
    pub(super) static CONTEXT: RequestContext;
}

/// What the current request may do.
pub(super) struct RequestContext {
    pub(super) who: Principal,
    pub(super) permissions: Permissions,
    /// The least right that the request needs on any database that it names.
    pub(super) need: Right,
    /// Caches the rights on the database that the request named last, since each call needs them.
    pub(super) cached: Cell<Option<(DatabaseId, Rights)>>,
    pub(super) refused: OnceCell<Failure>,
    /// The audit trail has recorded a refusal of this request.
    pub(super) is_refusal_audited: Cell<bool>,
    is_searching: Cell<bool>,
}

/// While this lives, a database that this node lacks is no reason to refuse the request. The search for its cell checks
/// the token instead.
pub(crate) struct Searching {
    was_searching: bool,
}

impl Searching {
    pub(crate) fn begin() -> Self {
        let before = CONTEXT.try_with(|context| context.is_searching.replace(true));
        Self {
            was_searching: before.unwrap_or(false),
        }
    }

    pub(super) fn is_on() -> bool {
        CONTEXT
            .try_with(|context| context.is_searching.get())
            .unwrap_or(false)
    }
}

impl Drop for Searching {
    fn drop(&mut self) {
        let _ = CONTEXT.try_with(|context| context.is_searching.set(self.was_searching));
    }
}

impl RequestContext {
    fn new(who: Principal, permissions: Permissions, need: Right) -> Self {
        Self {
            who,
            permissions,
            need,
            cached: Cell::new(None),
            refused: OnceCell::new(),
            is_refusal_audited: Cell::new(false),
            is_searching: Cell::new(false),
        }
    }
}

/// Runs `work` as a request with these permissions. If the request names a database on which it lacks `need`, that
/// refusal replaces the outcome of `work`.
pub(crate) async fn with_context<T>(
    who: Principal,
    permissions: Permissions,
    need: Right,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let context = RequestContext::new(who, permissions, need);
    let work = async {
        let outcome = work.await;
        let refused = CONTEXT.with(|context| context.refused.get().cloned());
        refused.map_or(outcome, Err)
    };
    CONTEXT.scope(context, work).await
}

/// Gives the current request's rights to work that continues in another task.
pub(crate) fn inherit_context<F: Future>(work: F) -> impl Future<Output = F::Output> {
    let inherited = CONTEXT.try_with(|context| (context.permissions.clone(), context.need));
    let (permissions, need) = inherited.unwrap_or((Permissions::None, Right::Administer));
    let context = RequestContext::new(who(), permissions, need);
    // If the database moves away, its name can no longer be looked up here.
    let _ = CONTEXT.try_with(|parent| context.cached.set(parent.cached.get()));
    CONTEXT.scope(context, work)
}

/// Returns the rights of the current request. `granted` finds those of a signed token.
pub(super) fn rights_by(granted: impl FnOnce(&RequestContext, &Grants) -> Rights) -> Rights {
    let rights = CONTEXT.try_with(|context| match &context.permissions {
        Permissions::All => Rights::ALL,
        Permissions::None => Rights::NONE,
        Permissions::Granted(grants) => granted(context, grants),
    });
    rights.unwrap_or(Rights::NONE)
}

/// Returns what the current request may do with a database of this name.
pub(super) fn rights_on(name: &str) -> Rights {
    rights_by(|_, grants| grants.on(&[name]))
}

/// Returns the principal of the current request.
pub(super) fn who() -> Principal {
    let who = CONTEXT.try_with(|context| context.who.clone());
    who.unwrap_or(Principal::Unauthenticated)
}
