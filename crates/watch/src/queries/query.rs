//! The key and the value of the result cache: a query and its answer.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use tidemark_protocol::d1::ErrorItem;
use tidemark_protocol::live::{Body, ETag, Precondition};
use tidemark_protocol::render::{Tally, ValueForm};
use tidemark_protocol::sql::{self, Verb};
use tidemark_protocol::{
    Failure, FailureKind, PageNo, Position, Statement, TableRights, Value, failure_texts,
};
use tokio::time::Instant;

/// The approximate memory of a cache entry, without its SQL, its body and its page list.
const ENTRY_BYTES: usize = 768;
/// The approximate memory per page that a result depends on, including its entry in the table's page index.
const PAGE_BYTES: usize = 32;

/// The cache key: everything besides the database's state that determines a result.
pub(crate) struct Query {
    pub(super) statement: Statement,
    pub(super) precondition: Option<Arc<Precondition>>,
    pub(super) tables: Option<Arc<TableRights>>,
    pub(super) form: ValueForm,
}

impl Query {
    pub(super) fn bytes(&self) -> usize {
        let params = self
            .params()
            .map(|(_, _, bytes)| size_of::<Value>() + bytes.len());
        let texts = self.statements().map(|it| it.sql.len());
        let tables = self.tables.as_ref().map(|it| it.memory_bytes());
        ENTRY_BYTES + texts.chain(params).chain(tables).sum::<usize>()
    }

    /// Returns the statements that run before the one whose rows are the result.
    pub(super) fn steps(&self) -> &[Statement] {
        self.precondition.as_ref().map_or(&[], |it| &it.steps)
    }

    pub(super) fn statements(&self) -> impl Iterator<Item = &Statement> {
        self.steps().iter().chain([&self.statement])
    }

    /// Fails unless the SQL is one statement.
    pub(super) fn check_single(&self) -> Result<(), Failure> {
        if sql::statements(&self.statement.sql).count() == 1 {
            return Ok(());
        }
        let text = "Invalid property: sql => expected exactly one statement";
        Err(Failure::bad_request(text))
    }

    /// Whether the query may change the settings of its connection, which the live queries of a round share.
    pub(super) fn may_be_pragma(&self) -> bool {
        let head = sql::head(&self.statement.sql);
        head.verb == Verb::Pragma || head.is_explained
    }

    /// Returns the type and the bits of each parameter. SQL can tell 0.0 from -0.0, though they are equal as numbers.
    fn params(&self) -> impl Iterator<Item = (u8, u64, &[u8])> {
        let params = self.statements().flat_map(|it| &it.params);
        params.map(|value| match value {
            Value::Null => (0, 0, &[][..]),
            Value::Integer(integer) => (1, integer.cast_unsigned(), &[][..]),
            Value::Real(real) => (2, real.to_bits(), &[][..]),
            Value::Text(text) => (3, 0, text.as_bytes()),
            Value::Blob(blob) => (4, 0, &blob[..]),
        })
    }
}

impl PartialEq for Query {
    fn eq(&self, other: &Self) -> bool {
        self.form == other.form
            && self.tables == other.tables
            && self.statement.sql == other.statement.sql
            && self.params().eq(other.params())
            && match (&self.precondition, &other.precondition) {
                (Some(one), Some(other)) => Arc::ptr_eq(one, other) || one == other,
                (one, other) => one.is_none() && other.is_none(),
            }
    }
}

impl Eq for Query {}

impl Hash for Query {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.statement.sql.hash(hasher);
        self.params().for_each(|param| param.hash(hasher));
    }
}

/// The result of one run of a query: rows, or a deterministic error.
pub(crate) struct Answer {
    /// For an error this is `{"error":{…}}`.
    pub(super) body: Body,
    pub(super) error: Option<Box<Failure>>,
    /// The position at which the query ran.
    pub(super) position: Position,
    /// The sorted pages that the result depends on.
    pub(super) pages: Box<[PageNo]>,
    pub(super) is_volatile: bool,
    /// Whether the run took more CPU time than `live_run_max`.
    pub(super) is_slow: bool,
    pub(super) tally: Tally,
    /// A time just before the query's view was opened.
    pub(super) begun: Instant,
}

impl Answer {
    pub(super) fn bytes(&self) -> usize {
        self.body.json.len() + self.pages.len() * PAGE_BYTES
    }

    /// If the query's precondition does not hold, returns the failure that ends its watches.
    pub(super) fn unmet(&self) -> Option<&Failure> {
        self.error
            .as_deref()
            .filter(|it| Precondition::is_unmet(it))
    }

    pub(super) fn needs_interval(&self) -> bool {
        self.is_volatile || self.is_slow
    }
}

pub(super) fn error_body(failure: &Failure, precondition: Option<&Precondition>) -> Body {
    let mut error = ErrorItem::from(failure);
    if failure.kind == FailureKind::Sql && precondition.is_some_and(|it| it.hides_errors) {
        Precondition::HIDDEN_ERROR.clone_into(&mut error.message);
    }
    let mut error = serde_json::json!(error);
    if let Some(word) = failure_texts::why_call_refused(failure) {
        (error["kind"], error["reason"]) = ("refused".into(), word.into());
    }
    let json = serde_json::json!({ "error": error }).to_string();
    Body {
        etag: ETag::of(json.as_bytes()),
        json: json.into(),
    }
}
