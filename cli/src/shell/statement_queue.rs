//! Queues the shell's statements, and batches them into requests to save round trips.
//!
//! A batch must behave as if its statements were sent one by one. The node stops a batch at its first error, and three rules do the rest:
//!
//! - A statement that may return rows ends its batch. Printing can fail (a closed pipe), and later statements must then not run.
//! - Outside a transaction, only plain INSERTs are batched. When a batch is retried, the node skips only the statements that changed
//!   something. A DELETE that matched no rows would run again, and could delete rows that later statements inserted.
//! - If a transaction began in an earlier request, its COMMIT is sent alone, so that a retry can determine whether it committed.

use std::collections::VecDeque;
use std::time::Duration;

use tidemark_protocol::sql::tokens;

use super::statement_kind::{self, Kind};

/// The maximum number of statements in one request. A node accepts 10,000.
pub(crate) const STATEMENTS_MAX: usize = 2_000;
/// Bytes of SQL after which a request takes no further statement.
pub(crate) const BYTES_MAX: usize = 4 << 20;
/// The batch size of autocommit INSERTs grows while a request takes less than this.
const BATCH_TIME: Duration = Duration::from_millis(200);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct QueuedStatement {
    pub(crate) sql: String,
    pub(crate) kind: Kind,
    /// Whether the shell has wrapped this statement in a transaction, with others that were entered together.
    pub(crate) is_wrapped: bool,
}

/// What to send next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Request {
    /// Queries that need no connection state. Their rows can be printed while they arrive.
    Queries(String),
    /// Statements for the connection.
    Steps(Vec<QueuedStatement>),
}

/// The statements that have not been sent yet.
#[derive(Debug, Default)]
pub(crate) struct StatementQueue {
    /// The statements of each group were given together. No group is empty.
    groups: VecDeque<Vec<QueuedStatement>>,
    /// Whether the first error ends the program.
    pub(crate) is_script: bool,
    /// How many INSERTs may follow the first one of a request outside of a transaction.
    extra_inserts_max: usize,
}

impl QueuedStatement {
    fn new(sql: &str) -> Self {
        Self {
            sql: sql.to_owned(),
            kind: Kind::of(sql),
            is_wrapped: false,
        }
    }
}

impl StatementQueue {
    /// Adds statements that were given together. They are one transaction, unless they control transactions themselves.
    pub(crate) fn push(&mut self, statements: &[&str]) {
        let steps: Vec<QueuedStatement> = statements
            .iter()
            .map(|sql| QueuedStatement::new(sql))
            .collect();
        let is_controlled = steps.iter().any(|step| step.kind.is_control());
        let mut group = Vec::new();
        for step in steps {
            if is_controlled || step.kind == Kind::NoTransaction {
                self.push_group(std::mem::take(&mut group));
                self.push_group(vec![step]);
            } else {
                group.push(step);
            }
        }
        self.push_group(group);
    }

    fn push_group(&mut self, group: Vec<QueuedStatement>) {
        if !group.is_empty() {
            self.groups.push_back(group);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.groups.clear();
    }

    /// Takes the next request. `has_settings` means that a PRAGMA affects reads, so queries must use the connection.
    pub(crate) fn next(&mut self, in_transaction: bool, has_settings: bool) -> Option<Request> {
        let group = self.groups.pop_front()?;
        let is_query = |step: &QueuedStatement| {
            step.kind == Kind::Read && !statement_kind::needs_connection(&step.sql)
        };
        if !in_transaction && !has_settings && group.iter().all(is_query) {
            let texts: Vec<String> = group.into_iter().map(|step| step.sql).collect();
            return Some(Request::Queries(texts.join("\n")));
        }
        if in_transaction || group.len() == 1 {
            self.put_back(group);
        } else {
            let steps = [QueuedStatement::new("BEGIN")].into_iter().chain(group);
            let steps = steps.chain([QueuedStatement::new("COMMIT")]);
            let is_wrapped = true;
            self.put_back(
                steps
                    .map(|step| QueuedStatement { is_wrapped, ..step })
                    .collect(),
            );
        }
        let mut steps = self.groups.pop_front()?;
        self.upgrade_to_immediate(&mut steps[0]);
        let mut bytes = steps[0].sql.len();
        while steps.len() < STATEMENTS_MAX
            && let Some([next]) = self.groups.front().map(Vec::as_slice)
            && bytes + next.sql.len() <= BYTES_MAX
            && self.can_join_batch(&steps, next, in_transaction)
        {
            bytes += next.sql.len();
            steps.extend(self.groups.pop_front()?);
        }
        Some(Request::Steps(steps))
    }

    /// Pushes statements onto the front of the queue, each as its own group.
    pub(crate) fn put_back(&mut self, steps: Vec<QueuedStatement>) {
        for step in steps.into_iter().rev() {
            self.groups.push_front(vec![step]);
        }
    }

    /// Adapts the batch size to how long `count` autocommit statements took, so that no request nears its deadline.
    pub(crate) fn record_duration(&mut self, count: usize, took: Duration) {
        self.extra_inserts_max = if took < BATCH_TIME {
            2 * count
        } else {
            count / 2
        };
    }

    /// Makes a plain BEGIN wait for the write lock if a write is known to follow. Otherwise that write would fail
    /// whenever another client commits in between.
    fn upgrade_to_immediate(&self, step: &mut QueuedStatement) {
        let is_plain = || tokens(&step.sql).all(|it| it.is_any(&["begin", "transaction", ";"]));
        let kinds = self.groups.iter().flatten().map(|step| step.kind);
        let mut within = kinds.take_while(|kind| !matches!(kind, Kind::Commit | Kind::Rollback));
        if step.kind == Kind::Begin && is_plain() && within.any(Kind::writes) {
            "BEGIN IMMEDIATE".clone_into(&mut step.sql);
        }
    }

    fn can_join_batch(
        &self,
        steps: &[QueuedStatement],
        next: &QueuedStatement,
        in_transaction: bool,
    ) -> bool {
        let (first, last) = (&steps[0], &steps[steps.len() - 1]);
        let is_plain =
            |step: &QueuedStatement| !step.kind.is_control() && step.kind != Kind::NoTransaction;
        let goes_on = is_plain(last) && (last.is_wrapped || !last.kind.may_have_rows());
        if in_transaction {
            return goes_on && is_plain(next);
        }
        if first.kind == Kind::Begin && (first.is_wrapped || self.is_script) {
            // The node rejects a transaction that only creates a temporary object if it arrives in one request. Send COMMIT separately.
            let is_lone_temporary = steps.len() == 2 && statement_kind::is_temporary(&last.sql);
            let ends = next.kind == Kind::Commit && !is_lone_temporary;
            return (steps.len() == 1 || goes_on) && (is_plain(next) || ends);
        }
        first.kind == Kind::Insert
            && next.kind == Kind::Insert
            && steps.len() <= self.extra_inserts_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::statement::split;

    /// The requests that a script of these texts becomes.
    fn requests(texts: &[&str]) -> Vec<String> {
        let mut queue = StatementQueue {
            is_script: true,
            extra_inserts_max: 10,
            ..StatementQueue::default()
        };
        for text in texts {
            queue.push(&split(text));
        }
        let (mut all, mut is_open) = (Vec::new(), false);
        while let Some(request) = queue.next(is_open, false) {
            all.push(match request {
                Request::Queries(text) => format!("query {text}"),
                Request::Steps(steps) => {
                    if let Some(step) = steps.iter().rfind(|step| step.kind.is_control()) {
                        is_open = matches!(step.kind, Kind::Begin | Kind::Savepoint);
                    }
                    let texts = steps.iter().map(|step| step.sql.trim_end_matches(';'));
                    texts.collect::<Vec<_>>().join(", ")
                }
            });
        }
        all
    }

    #[test]
    fn statements_given_together_are_one_transaction() {
        assert_eq!(
            requests(&["SELECT 1; DELETE FROM t", "SELECT 1; SELECT 2"]),
            [
                "BEGIN IMMEDIATE, SELECT 1, DELETE FROM t, COMMIT",
                "query SELECT 1;\nSELECT 2"
            ]
        );
    }

    /// SQLite ignores `PRAGMA foreign_keys` in a transaction, so the DROP would delete child rows.
    #[test]
    fn foreign_keys_are_set_outside_of_the_shells_own_transaction() {
        assert_eq!(
            requests(&["DROP TABLE a; PRAGMA foreign_keys=0; DROP TABLE b; DROP TABLE c"]),
            [
                "DROP TABLE a",
                "PRAGMA foreign_keys=0",
                "BEGIN IMMEDIATE, DROP TABLE b, DROP TABLE c, COMMIT"
            ]
        );
    }

    #[test]
    fn rows_end_a_request_and_a_later_commit_goes_alone() {
        assert_eq!(
            requests(&["BEGIN; SELECT 1; DROP TABLE a; DROP TABLE b; COMMIT; SELECT changes()"]),
            [
                "BEGIN IMMEDIATE, SELECT 1",
                "DROP TABLE a, DROP TABLE b",
                "COMMIT",
                "SELECT changes()"
            ]
        );
    }

    #[test]
    fn outside_of_a_transaction_only_inserts_go_ahead() {
        let insert = "INSERT INTO t VALUES (1)";
        assert_eq!(
            requests(&["DELETE FROM t", insert, insert, "DELETE FROM t"]),
            [
                "DELETE FROM t",
                &format!("{insert}, {insert}"),
                "DELETE FROM t"
            ]
        );
    }

    #[test]
    fn long_transaction_takes_few_requests() {
        let text = format!("BEGIN; {} COMMIT", "DELETE FROM t;".repeat(10_000));
        assert_eq!(requests(&[&text]).len(), 7);
    }
}
