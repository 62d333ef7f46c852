-- The SQLite that we compare with may be built so that LIKE matches no blob, so only the order is tested.
CREATE TABLE t (a INT, b TEXT COLLATE NOCASE)
CREATE INDEX ab ON t (a, b)
INSERT INTO t VALUES (1, CAST('xa' AS BLOB)), (1, 'xb'), (2, 'xc')
SELECT group_concat(a) LIKE '%2' FROM (SELECT a FROM t WHERE a IN (1, 2) AND b LIKE 'x%' ORDER BY a LIMIT 9)
--> [[1]]
SELECT a FROM t WHERE a IN (1, 2) AND b LIKE 'x%' GROUP BY a
--> [[1], [2]]
