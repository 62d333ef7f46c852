-- Fault: Renaming an `INTEGER PRIMARY KEY` column also replaces the word `rowid` in views, which can rename a view's column.
-- Way round: Name the view's column with `AS`.
CREATE TABLE a (id INTEGER PRIMARY KEY);
CREATE VIEW v AS SELECT rowid + 1, rowid + 1 AS next FROM a;
ALTER TABLE a RENAME id TO n;
SELECT name FROM pragma_table_info('v');
--> [["n + 1"], ["next"]]
--sqlite> [["rowid + 1"], ["next"]]
