-- Conflict clauses, upserts, RETURNING, triggers and foreign keys.
CREATE TABLE t (id INTEGER PRIMARY KEY, u UNIQUE, n NOT NULL ON CONFLICT REPLACE DEFAULT 5, c CHECK (c < 10))
CREATE TABLE log (what, id)
INSERT INTO t VALUES (1, 'a', 1, 1), (2, 'b', NULL, 2) RETURNING *, rowid, n * 2 AS twice
INSERT INTO t VALUES (1, 'c', 1, 1)
INSERT INTO t VALUES (3, 'a', 1, 1)
INSERT INTO t VALUES (3, 'c', 1, 10)
INSERT INTO t VALUES ('three', 'c', 1, 1)
INSERT OR ABORT INTO t VALUES (3, 'c', NULL, 1)
INSERT OR FAIL INTO t VALUES (3, 'c', 1, 1), (4, 'a', 1, 1), (5, 'e', 1, 1)
SELECT * FROM t
INSERT OR IGNORE INTO t VALUES (6, 'a', 1, 1), (7, 'g', 1, 1)
INSERT OR ROLLBACK INTO t VALUES (8, 'h', 1, 1), (9, 'a', 1, 1)
SELECT * FROM t
REPLACE INTO t VALUES (1, 'b', 3, 3)
INSERT INTO t VALUES (10, 'b', 4, 4) ON CONFLICT (id) DO NOTHING ON CONFLICT (u) DO UPDATE SET n = n + excluded.n WHERE c < 9 RETURNING *
UPDATE OR IGNORE t SET u = 'same'
UPDATE t SET (n, c) = (other.n + 1, 0) FROM (SELECT id, n FROM t) AS other WHERE other.id = t.id RETURNING id, n
CREATE TRIGGER before_insert BEFORE INSERT ON t WHEN new.c < 0 BEGIN SELECT CASE new.c WHEN -1 THEN raise(ABORT, 'minus one') WHEN -2 THEN raise(FAIL, 'minus two') WHEN -3 THEN raise(ROLLBACK, 'minus three') ELSE raise(IGNORE) END; END
CREATE TRIGGER after_update AFTER UPDATE OF n ON t BEGIN INSERT INTO log VALUES ('update', new.id); INSERT INTO log VALUES ('rowid', last_insert_rowid()); END
CREATE VIEW v AS SELECT id, u FROM t
CREATE TRIGGER instead INSTEAD OF INSERT ON v BEGIN INSERT INTO t (id, u, c) VALUES (new.id, new.u, 0); END
INSERT INTO t VALUES (20, 't', 1, 1), (21, 'u', 1, -1)
INSERT INTO t VALUES (22, 'v', 1, 1), (23, 'w', 1, -2)
INSERT INTO t VALUES (24, 'x', 1, 1), (25, 'y', 1, -3)
INSERT INTO t VALUES (26, 'z', 1, -4)
INSERT INTO v VALUES (30, 'through the view')
UPDATE t SET n = n + 1
+ SELECT changes(), last_insert_rowid()
CREATE TABLE countdown (n)
CREATE TRIGGER down AFTER INSERT ON countdown WHEN new.n > 0 BEGIN INSERT INTO countdown VALUES (new.n - 1); END
INSERT INTO countdown VALUES (3)
PRAGMA recursive_triggers = ON
+ INSERT INTO countdown VALUES (40)
INSERT INTO countdown VALUES (2)
CREATE TABLE p (id INTEGER PRIMARY KEY)
CREATE TABLE child (a REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE, b REFERENCES p ON DELETE SET NULL, c REFERENCES p ON DELETE RESTRICT, d REFERENCES p DEFERRABLE INITIALLY DEFERRED)
INSERT INTO p VALUES (1), (2), (3), (4)
INSERT INTO child VALUES (1, 2, NULL, 4), (4, 2, 3, NULL)
INSERT INTO child (a) VALUES (9)
DELETE FROM p WHERE id = 3
DELETE FROM p WHERE id = 2
UPDATE p SET id = 11 WHERE id = 1
INSERT INTO child (d) VALUES (12)
+ INSERT INTO p VALUES (12)
PRAGMA defer_foreign_keys = ON
+ INSERT INTO child (a) VALUES (13)
+ INSERT INTO p VALUES (13)
DELETE FROM p WHERE id = 11 RETURNING *
WITH doomed AS (SELECT max(rowid) FROM log) DELETE FROM log WHERE rowid IN doomed
+ SELECT changes()
DELETE FROM countdown
INSERT INTO child (d) VALUES (14)
