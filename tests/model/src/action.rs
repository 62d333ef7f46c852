//! What a client can do in one step.

use tidemark_protocol::Operation;
use tidemark_protocol::placement::MoveAction;

crate::listed! {
    /// One step of a client. `Client::perform` runs it.
    pub enum Action {
        /// One transaction in one request.
        Write,
        /// A write that changes the schema.
        Migrate,
        /// Several writes and reads at once, and perhaps a restore.
        Burst,
        Read,
        /// A read by GET, whose answer a node keeps.
        CachedRead,
        /// Compares the schema, the rows and the PRAGMAs at one node.
        Inspect,
        /// An interactive transaction that commits.
        Commit,
        /// An interactive transaction that reads, lets others commit, and then writes.
        WriteLate,
        /// A rebuild that sends `PRAGMA foreign_keys = OFF` and its other statements on separate streams.
        RebuildApart,
        /// An interactive transaction that rolls back.
        RollBack,
        /// An interactive transaction that its client never ends.
        Abandon,
        /// An interactive transaction that reads while another client writes.
        Snapshot,
        /// Sends an earlier request again under its id.
        Retry,
        Import,
        Export,
        ExportPast,
        /// Fetches the file with which an embedded replica begins.
        Pull,
        /// Replaces the named statements.
        Release,
        /// Calls a named statement as an app's user.
        Call,
        /// Folds a stream of changes into a copy.
        Follow,
        /// Runs a live query.
        Watch,
        ReadPast,
        BookmarkAt,
        History,
        Preview,
        Compare,
        Restore,
        /// A restore that happens only if a given state is still the newest.
        RestoreIf,
        /// Makes a mistake and a later write, and reverts the mistake.
        Revert,
        Create,
        /// Creates a database from a template.
        Copy,
        /// Creates a database with a token that has a template.
        FirstUse,
        Branch,
        /// Changes settings.
        Edit,
        Describe,
        List,
        Delete,
        Undelete,
        Erase,
        Move,
        CancelMove,
        Verify,
        CheckIntegrity,
        Replicas,
        ForgetReplica,
        SuggestIndexes,
        Revoke,
    }
}

/// Returns the action that runs an operation. A new operation does not compile until it has one.
pub fn action_of(operation: &Operation) -> Action {
    match operation {
        Operation::Create(..) => Action::Create,
        Operation::CreateFrom(from) if from.is_first_use => Action::FirstUse,
        Operation::CreateFrom(..) => Action::Copy,
        Operation::Delete(..) => Action::Delete,
        Operation::Edit(..) => Action::Edit,
        Operation::Move(_, MoveAction::Start(_) | MoveAction::Status) => Action::Move,
        Operation::Move(_, MoveAction::Cancel) => Action::CancelMove,
        Operation::Verify(..) => Action::Verify,
        Operation::CheckIntegrity(..) => Action::CheckIntegrity,
        Operation::Replicas(..) => Action::Replicas,
        Operation::SuggestIndexes(..) => Action::SuggestIndexes,
        Operation::Import(..) => Action::Import,
        Operation::Export(..) => Action::Export,
        Operation::ExportPast(..) => Action::ExportPast,
        Operation::Pull(..) => Action::Pull,
        Operation::BookmarkAt(..) => Action::BookmarkAt,
        Operation::History(..) => Action::History,
        Operation::Preview(..) => Action::Preview,
        Operation::Compare(..) => Action::Compare,
        Operation::Restore(_, _, None) => Action::Restore,
        Operation::Restore(_, _, Some(_)) => Action::RestoreIf,
        Operation::Revert(..) | Operation::PreviewRevert(..) => Action::Revert,
        Operation::Undelete(..) => Action::Undelete,
        Operation::Branch(..) => Action::Branch,
        Operation::Match(..) => Action::List,
        Operation::Revoke(..) => Action::Revoke,
        Operation::FindErasure(..) | Operation::Erase(..) | Operation::RemoveRemains(..) => {
            Action::Erase
        }
        Operation::ListReplicas | Operation::ForgetReplica(..) => Action::ForgetReplica,
    }
}
