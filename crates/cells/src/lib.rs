//! What the cells of a cluster do together. This crate reaches the voter on which it runs through [`Voter`].

pub mod moves_table;
mod statements;
mod voter;

pub use statements::{SET_SETTING, integer, remove_setting, set_setting, statement, text};
pub use voter::{Voter, Written};
