//! Tests the gateway over real sockets, in front of a scripted node.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

mod compression;
mod console;
mod described_failures;
mod envelopes;
mod forwarding;
mod http2;
mod limits;
mod lists;
mod openapi;
mod origins;
mod rights;
mod serving;
mod tokens;

use tidemark_gateway::StartApi;
use tidemark_test_gateway::server::{self, Apis};

type Server = server::Server<AllApis>;

pub(crate) struct AllApis;

impl Apis for AllApis {
    const START: &[StartApi] = &[
        tidemark_d1::start,
        tidemark_hrana::start,
        tidemark_live::start,
    ];
}
