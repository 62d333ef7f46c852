//! The payload in which a parent lists its children.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidemark_protocol::NodeId;
use tidemark_protocol::node::ReplicaStatus;

use super::{
    StreamError, VOTER_URL_BYTES_MAX, check_at_most, get_region, get_url, put_region, put_url,
    require_bytes,
};

/// The most children that a parent has for one cell.
pub const CHILDREN_MAX: usize = 256;
/// Stands for a round trip that was not measured yet.
const UNMEASURED: u64 = u64::MAX;

/// Writes at most [`CHILDREN_MAX`] children. A URL that is too long is left out.
pub(super) fn put(to: &mut BytesMut, children: &[ReplicaStatus]) {
    for child in children.iter().take(CHILDREN_MAX) {
        to.put_u64_le(child.node.0);
        to.put_u64_le(child.databases);
        to.put_u64_le(child.behind);
        to.put_u64_le(child.confirm_lag_ms);
        to.put_u64_le(child.round_trip_us.unwrap_or(UNMEASURED));
        to.put_u8(u8::try_from(child.region.as_str().len()).expect("a region is short"));
        put_region(to, &child.region);
        let url = child.url.as_deref();
        let url = url.filter(|url| url.len() <= VOTER_URL_BYTES_MAX);
        put_url(to, url.unwrap_or_default());
    }
}

/// The children fill the rest of the message.
pub(super) fn get(from: &mut Bytes) -> Result<Vec<ReplicaStatus>, StreamError> {
    let mut children = Vec::new();
    while !from.is_empty() {
        check_at_most(children.len() + 1, CHILDREN_MAX)?;
        require_bytes(from, 5 * 8 + 1)?;
        let [node, databases, behind, confirm_lag_ms, round_trip_us] =
            [(); 5].map(|()| from.get_u64_le());
        let length = usize::from(from.get_u8());
        require_bytes(from, length)?;
        children.push(ReplicaStatus {
            node: NodeId(node),
            region: get_region(&mut from.split_to(length))?,
            url: Some(get_url(from)?).filter(|url| !url.is_empty()),
            databases,
            behind,
            confirm_lag_ms,
            round_trip_us: Some(round_trip_us).filter(|us| *us != UNMEASURED),
        });
    }
    Ok(children)
}
