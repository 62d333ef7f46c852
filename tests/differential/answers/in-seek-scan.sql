CREATE TABLE t (a INT, b INT, c INT, PRIMARY KEY (a, b, c)) WITHOUT ROWID
WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 600) INSERT INTO t SELECT i / 4, i % 2, i FROM s
CREATE TABLE u (a INT, b INT, c INT)
CREATE INDEX abc ON u (a, b, c DESC)
INSERT INTO u SELECT a, b, nullif(c % 3, 0) FROM t
ANALYZE
SELECT c FROM t WHERE (a = 7 AND b IN (0, -1, -2, -3)) OR (a = 5 AND b IN (0, 1, 2, 3)) ORDER BY +c
--> [[20], [21], [22], [23], [28], [30]]
SELECT c FROM t WHERE a = 5 AND (b, c) IN ((1, 21), (0, 22)) ORDER BY c
--> [[21], [22]]
-- SQLite 3.55.0 is wrong here: it ignores NULLS FIRST.
SELECT b, c FROM u WHERE a = 6 AND b IN (0, 1, 2, 3) ORDER BY b, c DESC NULLS FIRST
--> [[0, null], [0, 2], [1, null], [1, 1]]
--sqlite> [[0, 2], [0, null], [1, 1], [1, null]]
DELETE FROM t WHERE (a = 7 AND b IN (0, -1, -2, -3)) OR (a = 5 AND b IN (0, 1, 2, 3))
SELECT count(*) FROM t
--> [[594]]
