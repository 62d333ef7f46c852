CREATE VIRTUAL TABLE bare USING fts5 (a, detail = none)
INSERT INTO bare (bare, rank) VALUES ('secure-delete', 1)
INSERT INTO bare VALUES ('red one'), ('red two'), ('red three')
UPDATE bare SET a = 'red again'
DELETE FROM bare WHERE rowid = 2
SELECT rowid FROM bare('red')
--> [[1], [3]]
CREATE VIRTUAL TABLE f USING fts5 (a)
INSERT INTO f (rowid, a) VALUES (1, 'red'), (2, 'blue')
DELETE FROM f WHERE rowid = 1
INSERT INTO f (rowid, a) VALUES (1, 'red')
INSERT INTO f (f, rank) VALUES ('secure-delete', 1)
UPDATE f SET a = replace(printf('%.130c', 'x'), 'x', 'blue ') WHERE rowid = 2
DELETE FROM f
SELECT rowid FROM f('red OR blue')
CREATE VIRTUAL TABLE long USING fts5 (a)
INSERT INTO long (long, rank) VALUES ('secure-delete', 1), ('pgsz', 64)
WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 600) INSERT INTO long (rowid, a) SELECT i, CASE WHEN i IN (1, 299) THEN 'a' WHEN i < 299 THEN 'b' ELSE 'c' END FROM n
DELETE FROM long WHERE a = 'b' AND rowid > 100
SELECT count(*) FROM long('b') WHERE rowid > 250
--> [[0]]
DELETE FROM long WHERE a = 'b'
SELECT rowid FROM long('a') WHERE rowid > 250
--> [[299]]
PRAGMA integrity_check
--> [["ok"]]
