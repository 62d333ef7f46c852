//! Reads a project's folder of migrations: which files run, in which order, and with which SQL.
//!
//! This crate talks to no node. The command `tidemark migrations` uses the modules in this order, and then applies the result:
//!
//! 1. [`wrangler`] and [`dotenv`] find the folder in the project's configuration.
//! 2. [`folder`] lists the files, and [`file_name`] parses their names.
//! 3. [`layout`] chooses and orders the migrations. [`second_folder`] finds applied migrations from other folders.
//! 4. [`sections`] takes the part of a file that migrates up, and [`script`] prepares that SQL to run.

pub mod dotenv;
pub mod file_name;
pub mod folder;
pub mod layout;
pub mod script;
pub mod second_folder;
pub mod sections;
pub mod wrangler;
