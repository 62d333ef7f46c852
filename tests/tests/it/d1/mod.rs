//! D1's own tools, clients and Workers, from npm and PyPI, before a cluster.

mod exec;
mod javascript;
pub(crate) mod npm;
mod oracle;
pub(crate) mod program;
pub(crate) mod python;
mod sdk;
mod sdk_python;
mod sdk_typescript;
mod worker;
pub(crate) mod workshop;
mod wrangler;
