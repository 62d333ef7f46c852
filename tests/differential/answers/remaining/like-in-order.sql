-- Fault: If one index serves `a IN (...) AND b LIKE 'x%' ORDER BY a`, the rows in which `b` is a blob come out of order.
-- Way round: Store text in `b`, or write `ORDER BY +a`.
-- The SQLite that we compare with may be built so that LIKE matches no blob, so only the order is tested.
CREATE TABLE t (a INT, b TEXT COLLATE NOCASE)
CREATE INDEX ab ON t (a, b)
INSERT INTO t VALUES (1, CAST('xa' AS BLOB)), (1, 'xb'), (2, 'xc')
SELECT group_concat(a) LIKE '%2' FROM (SELECT a FROM t WHERE a IN (1, 2) AND b LIKE 'x%' ORDER BY a LIMIT 9)
--> [[0]]
--sqlite> [[1]]
SELECT group_concat(a) LIKE '%2' FROM (SELECT a FROM t WHERE a IN (1, 2) AND b LIKE 'x%' ORDER BY +a LIMIT 9)
--> [[1]]
