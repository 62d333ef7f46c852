CREATE TABLE freed (a)
CREATE VIRTUAL TABLE f USING fts5 (x, content = '')
INSERT INTO f (rowid, x) VALUES (1, 'kept')
DROP TABLE freed
BEGIN
SAVEPOINT s
DROP TABLE f
CREATE VIRTUAL TABLE f USING fts5 (x, content = '')
INSERT INTO f (rowid, x) VALUES (7, 'undone')
ROLLBACK TO s
COMMIT
SELECT rowid FROM f('kept OR undone')
--> [[1]]
