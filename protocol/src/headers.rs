//! The names of the request and response headers that Tidemark adds to D1's API.

/// In a request: the read contract. In a response: the bookmark of the state that was read or written.
pub const BOOKMARK: &str = "x-d1-bookmark";
/// In Hrana: a bookmark that only makes reads newer. It replaces a `first-primary` in [`BOOKMARK`], which older nodes still follow.
pub const AT_LEAST: &str = "tidemark-at-least";
/// In a response of Hrana: whether a statement of the request wrote, even in a transaction that is still open.
pub const WROTE: &str = "tidemark-wrote";
/// The bookmark of a Worker's D1 binding. A response has it only if the request did.
pub const SESSION: &str = "x-cf-d1-session-commit-token";
/// The UUID or name of the database that a Worker's D1 binding addresses.
pub const DATABASE: &str = "x-d1-database-id";
/// In a response of `/ready`: which members of the cell do not reach which others, as a text for people.
pub const BROKEN_LINKS: &str = "tidemark-broken-links";
/// The required freshness: `linearizable`, `max-staleness=500ms` or `at=2026-12-17T23:49:31Z`. See [`crate::contract::ReadHeader`].
pub const READ: &str = "tidemark-read";
/// In a response: the wait, the staleness and the reason for forwarding. See [`crate::contract::Delivered`].
pub const DELIVERED: &str = "tidemark-delivered";
/// How long the request may take: a duration such as `250ms` or `5s`.
pub const DEADLINE: &str = "tidemark-deadline";
/// What to do when the contract cannot be met in time: `forward`, `stale` or `error`.
pub const ON_MISS: &str = "tidemark-on-miss";
/// `true` refuses the SQL of a query in D1's API if it would write, whatever the token may do.
pub const READ_ONLY: &str = "tidemark-read-only";
/// The client's idempotency key, a UUID. Retries with the same id take effect once.
pub const REQUEST_ID: &str = "tidemark-request-id";
/// On a retry whose earlier attempt may have run: how long ago that attempt was. See [`crate::Retry`].
pub const RETRY: &str = "tidemark-retry";
/// On an unknown outcome: the node's time in milliseconds since 1970. The client uses it for its next [`RETRY`] header.
pub const CLOCK: &str = "tidemark-clock";
/// On the answer to an end user's call: the claims that the app reads from tokens, as a JSON array.
pub const CLAIMS: &str = "tidemark-claims";
/// `exact` selects lossless values in the request and the response.
pub const VALUES: &str = "tidemark-values";
/// On a forwarded request: the node that forwarded it. The request is never forwarded again.
pub const FORWARDED_BY: &str = "tidemark-forwarded-by";
/// Sent with [`FORWARDED_BY`]: the forwarding node's region, to which usage is attributed. It is followed by a space and a signature,
/// so that clients cannot forge it.
pub const ENTRY_REGION: &str = "tidemark-entry-region";
/// On forwarded SQL: the number of the forwarding replica's [`crate::lease::Ticket`].
pub const TICKET: &str = "tidemark-ticket";
/// The CRC of a forwarded request and of its response. See [`crate::crc::MessageCrc`].
pub const CRC_HEADER: &str = "tidemark-guard";
/// On a failure: its kind. See [`crate::FailureKind::name`].
pub const FAILURE: &str = "tidemark-failure";
/// `true` if the response is replayed from an earlier attempt of the same request.
pub const REPEATED: &str = "tidemark-repeated";
/// On a forwarded request: `true` if a node has chosen its id, so that the client expects no replayed answer.
pub const ASSIGNED_ID: &str = "tidemark-assigned-id";
/// On a request between voters: the voter that it is meant for.
pub const VOTER: &str = "tidemark-voter";
/// On a request between voters: the receiver's incarnation, according to the sender's membership.
pub const INCARNATION: &str = "tidemark-incarnation";
/// The node that served the request: `<region>/<primary|replica>/<node id>`.
pub const SERVED_BY: &str = "tidemark-served-by";
/// The sender's [`crate::ClusterId`], on the responses of a ready node and on forwarded requests. A node of another cluster refuses
/// the request.
pub const CLUSTER: &str = "tidemark-cluster";
/// On the handshake of a replica's stream: the base URL that the replica advertises.
pub const ADVERTISED: &str = "tidemark-advertised";
/// On the handshake of a replica's stream: which databases the replica holds. See `tidemark_replication::stream::HeldState`.
pub const HOLDS: &str = "tidemark-holds";
/// On the response to a replica's handshake: the source's identity. See `tidemark_replication::stream::Introduction`.
pub const SOURCE: &str = "tidemark-source";
/// `false` stops D1's clients from retrying.
pub const SHOULD_RETRY: &str = "x-should-retry";
/// On a follower's refusal: the leader's base URL.
pub const LEADER: &str = "tidemark-leader";
/// Accompanies [`LEADER`] with the leader's node id, for a client that reaches it by another URL.
pub const LEADER_NODE: &str = "tidemark-leader-node";
/// On a replica's handshake and its response: the protocol extensions that the sender supports, separated by commas. See
/// `tidemark_replication::stream::VOTER_LISTS`, `tidemark_replication::stream::PACKED` and `tidemark_replication::stream::PROBES`.
pub const STREAM: &str = "tidemark-stream";
/// On a request between nodes: the cell that it is meant for. On the refusal of a forwarded request: the cell that has the
/// database, or `unknown`.
pub const CELL: &str = "tidemark-cell";
