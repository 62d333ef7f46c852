-- A row that gets a deleted rowid is found, although the keys of the interior pages have moved.
-- The suite cluster shows that those pages no longer have the deleted ones.
CREATE TABLE t (id INTEGER PRIMARY KEY, x)
WITH RECURSIVE n(i) AS (SELECT -300 UNION ALL SELECT i + 1 FROM n WHERE i < 299) INSERT INTO t SELECT i, zeroblob(abs(i) * 10) FROM n
DELETE FROM t WHERE id % 3 = 0
SELECT count(*), (SELECT * FROM pragma_integrity_check) FROM t
--> [[400, "ok"]]
INSERT INTO t SELECT id - 1, x FROM t WHERE (id - 1) % 3 = 0
SELECT count(*), (SELECT * FROM pragma_integrity_check) FROM t AS a WHERE EXISTS (SELECT 1 FROM t AS b WHERE b.id = a.id + 0)
--> [[600, "ok"]]
