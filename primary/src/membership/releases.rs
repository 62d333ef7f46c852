//! Tells the databases whether a member runs a release before 0.4.0, whose SQL functions give uncorrected results.
//!
//! The members count as older until all have answered a probe. The leader then records the upgrade in the catalogue, so that a later
//! leader need not hear from a member that is down. An answer from an older member overrules that record, and the leader corrects it.

use std::sync::atomic::Ordering;

use tidemark_catalogue::settings;
use tidemark_protocol::{Statement, Term};

use super::Membership;

impl Membership {
    /// Updates the verdict from the members' answers. While they leave it open, the last verdict stands.
    pub(crate) fn note_older_members(&self) {
        let (members, own) = (self.consensus.members().members, self.config.node);
        let knows_all = members.iter().any(|it| it.node == own)
            && members
                .iter()
                .all(|it| it.node == own || self.probed.lock().contains_key(&it.node));
        self.update_verdict(knows_all);
    }

    /// Adopts the verdict of earlier leaders. The catalogue must be up to date.
    pub(crate) fn note_recorded_upgrade(&self) {
        self.update_verdict(self.is_upgrade_recorded());
    }

    fn update_verdict(&self, knows_all: bool) {
        let probed = self.probed.lock();
        let has_older = probed.values().any(|report| report.is_older);
        if has_older || knows_all {
            let verdict = &self.config.databases.engine.has_older_writers;
            verdict.store(has_older, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_upgrade_recorded(&self) -> bool {
        self.catalogue
            .get()
            .is_some_and(|it| it.are_members_upgraded())
    }

    /// Returns the statement that records the verdict, unless the catalogue has it.
    pub(crate) fn upgrade_to_record(&self) -> Option<Statement> {
        let verdict = &self.config.databases.engine.has_older_writers;
        let is_upgraded = !verdict.load(Ordering::Relaxed);
        (is_upgraded != self.is_upgrade_recorded())
            .then(|| settings::set_members_upgraded(is_upgraded))
    }

    /// Records a changed verdict. A sole voter needs no record.
    pub(super) async fn record_upgrade(&self, term: Term) {
        if self.consensus.has_other_voters()
            && let Some(statement) = self.upgrade_to_record()
        {
            match self.write_catalogue(vec![statement], term).await {
                Ok(()) => {
                    let upgraded = self.is_upgrade_recorded();
                    tracing::info!(upgraded, "recorded whether all members run 0.4.0 or later");
                }
                Err(error) => tracing::debug!(%error, "the members' upgrade is not on record yet"),
            }
        }
    }
}
