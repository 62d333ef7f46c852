//! Names of the HTTP headers that Tidemark adds to D1's API, both ways.

/// The contract of a read on the way in, the state that was read or written on the way out.
pub const BOOKMARK: &str = "x-d1-bookmark";
/// The bookmark of a Worker's D1 binding. Nothing comes back where nothing was sent.
pub const SESSION: &str = "x-cf-d1-session-commit-token";
/// Which database a Worker's D1 binding means: its UUID or its name.
pub const DATABASE: &str = "x-d1-database-id";
/// What the read may miss: `linearizable`, `max-staleness=500ms` or `at=2026-12-17T23:49:31Z`, as [`crate::contract::ReadWish`] has it.
pub const READ: &str = "tidemark-read";
/// What the request got, as [`crate::contract::Delivered`] has it.
pub const DELIVERED: &str = "tidemark-delivered";
/// How long the request may take: a duration such as `250ms` or `5s`.
pub const DEADLINE: &str = "tidemark-deadline";
/// What to do when the contract cannot be met in time: `forward`, `stale` or `error`.
pub const ON_MISS: &str = "tidemark-on-miss";
/// The client's name for the request, a UUID: a retry under the same name counts once.
pub const REQUEST_ID: &str = "tidemark-request-id";
/// On a request of which an earlier try may have run: how long ago that was, as [`crate::Retry`] has it.
pub const RETRY: &str = "tidemark-retry";
/// On an unknown outcome: the node's time in milliseconds since 1970. A client dates its next [`RETRY`] by it.
pub const CLOCK: &str = "tidemark-clock";
/// On the answer to an end user's call: the claims that the app reads from tokens, as a JSON array.
pub const CLAIMS: &str = "tidemark-claims";
/// `exact` asks for lossless values both ways.
pub const VALUES: &str = "tidemark-values";
/// On a request that another node passed on: which. Such a request is never passed on again.
pub const FORWARDED_BY: &str = "tidemark-forwarded-by";
/// Accompanies [`FORWARDED_BY`] with that node's region, for which the request's usage is counted. A space and a signature follow
/// the region, so that no client can claim one.
pub const ENTRY_REGION: &str = "tidemark-entry-region";
/// On a request that another node passed on, and on the answer to it: [`crate::crc::MessageCrc`].
pub const GUARD: &str = "tidemark-guard";
/// On a failure: its kind, as [`crate::FailureKind::name`] has it.
pub const FAILURE: &str = "tidemark-failure";
/// `true` when the answer of an earlier try of the same request is repeated.
pub const REPEATED: &str = "tidemark-repeated";
/// On a request between voters: the voter that it is meant for.
pub const VOTER: &str = "tidemark-voter";
/// On a request between voters: that voter's incarnation, as the sender's membership has it.
pub const INCARNATION: &str = "tidemark-incarnation";
/// Who answered: `<region>/<primary|replica>/<node id>`.
pub const SERVED_BY: &str = "tidemark-served-by";
/// On the answer of a node that is ready: which cluster it is of, as [`crate::ClusterId`] has it. Also on a request
/// that another node passed on: a node of another cluster refuses it.
pub const CLUSTER: &str = "tidemark-cluster";
/// On the handshake of a replica's stream: the base URL under which it says that it is reached.
pub const ADVERTISED: &str = "tidemark-advertised";
/// On the handshake of a replica's stream: what the replica holds, as `tidemark_replication::stream::Holds` has it.
pub const HOLDS: &str = "tidemark-holds";
/// On the answer to that handshake: who the source is, as `tidemark_replication::stream::Introduction` has it.
pub const SOURCE: &str = "tidemark-source";
/// `false` keeps the retrying clients of D1's API from trying again.
pub const SHOULD_RETRY: &str = "x-should-retry";
/// On a refusal by a voter that does not lead: base URL of the one that does.
pub const LEADER: &str = "tidemark-leader";
/// Accompanies [`LEADER`] with the leader's node id, for a client that reaches it by another URL.
pub const LEADER_NODE: &str = "tidemark-leader-node";
/// In the request for a source's stream, and in its answer: what the one who sends it understands beyond the first
/// version, in words separated by commas. See `tidemark_replication::stream::TOLD_VOTERS`, `tidemark_replication::stream::PACKED` and
/// `tidemark_replication::stream::ASKS`.
pub const STREAM: &str = "tidemark-stream";
/// On a request between nodes: the cell that it is meant for. On the refusal of a forwarded request: the cell that has the
/// database, or `unknown`.
pub const CELL: &str = "tidemark-cell";
