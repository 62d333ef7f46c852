CREATE VIRTUAL TABLE f USING fts5 (a, b UNINDEXED, content = '', contentless_unindexed = 1)
INSERT INTO f (rowid, a, b) VALUES (1, 'word', 'kept')
ALTER TABLE f RENAME TO g
SELECT b FROM g('word')
--> [["kept"]]
DROP TABLE g
SELECT name FROM sqlite_schema WHERE name LIKE '%content'
