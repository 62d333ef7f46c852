//! Finds the rows that differ between two states of a SQLite database, from the pages that differ.
