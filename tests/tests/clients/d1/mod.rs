//! D1's own tools, clients and Workers, from npm and PyPI, run against a cluster.

mod exec;
mod javascript;
mod oracle;
mod sdk;
mod sdk_python;
mod sdk_typescript;
pub(crate) mod worker;
mod wrangler;
