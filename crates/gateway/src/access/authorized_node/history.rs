//! Keeps a token for the present alone from all that shows an earlier state, or values that were deleted.

use tidemark_protocol::{Failure, FailureKind, Freshness};

use super::AuthorizedNode;
use crate::access::context::CONTEXT;
use crate::access::{Credential, Permissions};

impl AuthorizedNode {
    /// Fails if the current request's token opens only the present. `what` names the thing that it asks for.
    pub(crate) fn check_history(&self, what: &str) -> Result<(), Failure> {
        let checked = CONTEXT.try_with(|context| match &context.permissions {
            Permissions::All => Ok(()),
            Permissions::Granted(grants) if grants.opens_history => Ok(()),
            Permissions::Granted(_) | Permissions::None => {
                let failure = only_present(what);
                if !context.is_refusal_audited.replace(true) {
                    self.audit.refuse(&context.who, None, &failure);
                }
                Err(failure)
            }
        });
        checked.unwrap_or_else(|_| Err(only_present(what)))
    }

    /// Fails if a read names a past state, and the current request's token opens only the present.
    pub(crate) fn check_freshness(&self, freshness: Freshness) -> Result<(), Failure> {
        match freshness {
            Freshness::At(_) => self.check_history("reading a past state"),
            Freshness::Any | Freshness::Linearizable | Freshness::MaxStaleness(_) => Ok(()),
        }
    }

    /// Fails if a stream of changes is closed to this token. Changes have the rows as they were before.
    pub(crate) fn check_changes(&self, credential: &Credential) -> Result<(), Failure> {
        if credential.opens_history() {
            return Ok(());
        }
        let failure = only_present("a stream of changes");
        self.audit.refuse(&credential.who(), None, &failure);
        Err(failure)
    }
}

fn only_present(what: &str) -> Failure {
    let text = format!(
        "The token opens only the present state, so it does not allow {what}: use a token that was made without --no-history"
    );
    Failure::new(FailureKind::Forbidden, text)
}
