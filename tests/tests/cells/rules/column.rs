//! Reads the columns of the table from `routes.txt`.

use serde::Deserialize;
use serde_json::json;

/// What a route does. That decides which rules apply to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    /// It needs no token, and shows no database.
    Open,
    /// It refuses every request.
    Refusal,
    /// It changes nothing, and may answer from what this node knows.
    Report,
    /// The leader answers it, without rows.
    Question,
    /// It runs the client's SQL, which may only read.
    Query,
    /// It sends rows or pages without SQL.
    Rows,
    /// It runs the client's SQL, which may write.
    Sql,
    Restore,
    Edit,
    Delete,
    Create,
    /// It creates a database from another.
    Copy,
    /// It changes something that is no database, by a commit.
    Cluster,
    /// It changes only this node's files.
    Local,
}

#[derive(Debug)]
pub(super) struct Column {
    pub(super) route: &'static str,
    pub(super) kind: Kind,
    pub(super) needs: &'static str,
    pub(super) event: &'static str,
    /// The method and the path, with placeholders.
    pub(super) request: String,
    pub(super) body: &'static str,
    exceptions: &'static str,
}

impl Column {
    pub(super) fn all() -> Vec<Self> {
        let lines = include_str!("routes.txt").lines();
        Vec::from_iter(
            lines
                .filter(|it| it.contains('|') && !it.starts_with('#'))
                .map(Self::of),
        )
    }

    fn of(line: &'static str) -> Self {
        let mut fields = line.split('|').map(str::trim);
        let [route, kind, needs, event, request, body, exceptions] =
            std::array::from_fn(|_| fields.next().unwrap_or_default());
        Self {
            route,
            kind: serde_json::from_value(json!(kind)).expect(line),
            needs,
            event,
            request: match request.contains(' ') {
                true => request.to_owned(),
                false => format!("{route}{request}"),
            },
            body,
            exceptions,
        }
    }

    /// Returns why a rule does not apply to this route, although it does to others of its kind.
    pub(super) fn exception(&self, rule: &str) -> Option<&'static str> {
        let mut all = self.exceptions.split(';');
        all.find_map(|it| it.trim().strip_prefix(rule)?.strip_prefix(": "))
    }

    pub(super) fn changes(&self) -> bool {
        use Kind::{Open, Query, Question, Refusal, Report, Rows};
        !matches!(self.kind, Open | Refusal | Report | Question | Query | Rows)
    }

    pub(super) fn is_socket(&self) -> bool {
        self.request.starts_with("WS ")
    }
}
