//! The catalogue's table `changes`. Triggers add a row for each change to `databases`.

/// Creates a numbered log of the changes to `databases`, so that a node can reload only the changed rows. Run once, after
/// [`crate::first_schema`]. The newest 1024 changes are kept, and up to 255 more.
pub const CHANGES_SCHEMA: &str = "\
CREATE TABLE changes(number INTEGER PRIMARY KEY NOT NULL, uuid TEXT NOT NULL) STRICT;
INSERT INTO settings(key, value) VALUES ('changes', 0);
CREATE TRIGGER note_change AFTER INSERT ON changes BEGIN
  UPDATE settings SET value = new.number WHERE key = 'changes';
  DELETE FROM changes WHERE new.number % 256 = 0 AND number <= new.number - 1024;
END;
CREATE TRIGGER note_made AFTER INSERT ON databases BEGIN
  INSERT INTO changes(number, uuid) SELECT value + 1, new.uuid FROM settings WHERE key = 'changes';
END;
CREATE TRIGGER note_edited AFTER UPDATE ON databases BEGIN
  INSERT INTO changes(number, uuid) SELECT value + 1, new.uuid FROM settings WHERE key = 'changes';
END;
CREATE TRIGGER note_deleted AFTER DELETE ON databases BEGIN
  INSERT INTO changes(number, uuid) SELECT value + 1, old.uuid FROM settings WHERE key = 'changes';
END;";

/// Skips a change number, which makes every node reload the whole catalogue. Run it in the transaction that writes an
/// [`EpochEnd`](tidemark_protocol::catalogue::EpochEnd), because an incremental reload does not read those settings.
pub const FORCE_FULL_RELOAD: &str = "UPDATE settings SET value = value + 1 WHERE key = 'changes'";

/// Selects the local ids of the databases whose changes are still on record.
pub const CHANGED_DATABASES: &str = "SELECT uuid FROM changes";
