CREATE TABLE t (a INT, b INT, c INT)
CREATE INDEX abc ON t (a, b, c)
INSERT INTO t VALUES (1, 1, 1), (1, 2, 2), (NULL, 2, 2), (NULL, 3, 3)
CREATE TABLE u (x INT)
INSERT INTO u VALUES (NULL), (7), (NULL), (1)
SELECT x, b FROM u LEFT JOIN t ON a = x AND b IN (1, 2, 3) ORDER BY 1, 2
--> [[null, null], [null, null], [1, 1], [1, 2], [7, null]]
CREATE TABLE pairs (b INT, c INT)
INSERT INTO pairs VALUES (1, NULL), (2, 2), (3, 3)
SELECT x, b FROM u LEFT JOIN t ON a = x AND (b, c) IN pairs ORDER BY 1, 2
--> [[null, null], [null, null], [1, 2], [7, null]]
DELETE FROM t WHERE a = '1' AND (b, c) IN pairs RETURNING *
--> [[1, 2, 2]]
