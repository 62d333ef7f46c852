//! The subcommands of the program, one module each. `transfer` has both `import` and `export`. `matching` has helpers for commands
//! that take a pattern of names, `every_node` for commands that query all nodes, and `sizes` for those that show size limits.

pub(crate) mod audit;
pub(crate) mod cells;
pub(crate) mod changes;
pub(crate) mod cluster;
pub(crate) mod completions;
pub(crate) mod convert;
pub(crate) mod db;
pub(crate) mod dev;
mod every_node;
pub(crate) mod health;
pub(crate) mod login;
mod matching;
pub(crate) mod mcp;
pub(crate) mod migrations;
mod private_file;
pub(crate) mod query;
pub(crate) mod recover;
pub(crate) mod serve;
mod sizes;
pub(crate) mod statements;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod transfer;
pub(crate) mod usage;
pub(crate) mod verify;
pub(crate) mod voters;
pub(crate) mod wan;
