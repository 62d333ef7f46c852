//! Tests this crate's routes over real sockets, in front of a scripted node.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

mod live;
mod streams;

use tidemark_gateway::StartApi;
use tidemark_test_gateway::server::{self, Apis};

type Server = server::Server<ThisApi>;

pub(crate) struct ThisApi;

impl Apis for ThisApi {
    const START: &[StartApi] = &[crate::start];
}
