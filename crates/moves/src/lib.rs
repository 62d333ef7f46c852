//! Moves a database to another cell while it is in use.
