CREATE TABLE t (id INTEGER PRIMARY KEY ON CONFLICT REPLACE, a UNIQUE, b UNIQUE ON CONFLICT IGNORE)
INSERT INTO t VALUES (1, 'a1', 'b1'), (2, 'a2', 'b2')
INSERT INTO t VALUES (1, 'a3', 'b2') ON CONFLICT (a) DO NOTHING
SELECT * FROM t
--> [[1, "a1", "b1"], [2, "a2", "b2"]]
PRAGMA integrity_check
--> [["ok"]]
INSERT INTO t VALUES (1, 'a2', 'b4') ON CONFLICT (a) DO UPDATE SET b = 'updated'
INSERT INTO t VALUES (1, 'a5', 'b5') ON CONFLICT (a) DO NOTHING
SELECT * FROM t
--> [[1, "a5", "b5"], [2, "a2", "updated"]]
PRAGMA integrity_check
--> [["ok"]]
-- As in a plain INSERT, the other constraints are checked before the row is replaced.
CREATE TABLE u (id INTEGER PRIMARY KEY ON CONFLICT REPLACE, a UNIQUE, b UNIQUE)
INSERT INTO u VALUES (1, 'a1', 'b1')
INSERT INTO u VALUES (1, 'a2', 'b1') ON CONFLICT (a) DO NOTHING
--> error: UNIQUE constraint failed: u.b
