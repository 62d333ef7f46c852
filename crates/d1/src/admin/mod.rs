//! The handlers for operators and their tools.

pub(crate) mod audit;
pub(crate) mod copies;
pub(crate) mod erasure;
pub(crate) mod index_advice;
pub(crate) mod load;
mod long_answer;
pub(crate) mod map;
pub(crate) mod matching;
pub(crate) mod replicas;
pub(crate) mod revocation;
pub(crate) mod slow_queries;
pub(crate) mod status;
pub(crate) mod usage;
