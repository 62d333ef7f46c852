CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE ON CONFLICT REPLACE, b UNIQUE)
CREATE TABLE child (id REFERENCES t ON DELETE CASCADE)
CREATE TRIGGER back AFTER DELETE ON child BEGIN INSERT INTO t VALUES (50, 'other', 'taken'); END
INSERT INTO t VALUES (1, 'x', 'one'), (2, 'y', 'two')
INSERT INTO child VALUES (1)
INSERT INTO t VALUES (3, 'x', 'taken')
--> error: UNIQUE constraint failed: t.b
UPDATE t SET a = 'x', b = 'taken' WHERE id = 2
--> error: UNIQUE constraint failed: t.b
UPDATE t SET a = 'x', b = b WHERE id = 2
SELECT * FROM t
--> [[2, "x", "two"], [50, "other", "taken"]]
CREATE TABLE u (id INTEGER PRIMARY KEY, a UNIQUE, b UNIQUE)
CREATE TABLE refers (id REFERENCES u)
INSERT INTO u VALUES (1, 1, 1), (2, 2, 2), (3, 3, 3)
UPDATE OR REPLACE u SET a = 1, b = b WHERE id = 2
UPDATE OR REPLACE u SET a = a, b = 3 WHERE id = 2
SELECT * FROM u
--> [[2, 1, 3]]
CREATE TABLE w (x, y, a UNIQUE, b UNIQUE, PRIMARY KEY (x, y)) WITHOUT ROWID
CREATE TABLE below (a REFERENCES w (a) ON DELETE CASCADE)
CREATE TRIGGER again AFTER DELETE ON below BEGIN INSERT INTO w VALUES (9, 9, old.a, 9); END
INSERT INTO w VALUES (1, 1, 1, 1), (2, 2, 2, 2)
INSERT INTO below VALUES (1)
PRAGMA integrity_check
--> [["ok"]]
REPLACE INTO w VALUES (3, 3, 1, 3)
--> error: UNIQUE constraint failed: w.a
-- SQLite 3.55 stores a duplicate here.
UPDATE OR REPLACE w SET a = 1 WHERE x = 2
--> error: UNIQUE constraint failed: w.a
--sqlite> []
