CREATE TABLE t (k INT, n INT)
CREATE INDEX by_size ON t (k, abs(n))
INSERT INTO t VALUES (1, -3), (4, -4), (5, -3)
CREATE TABLE u (id INT, m INT)
CREATE INDEX by_default ON u (id, coalesce(m, 7))
INSERT INTO u VALUES (1, 1)
SELECT k FROM u RIGHT JOIN t ON k = id WHERE abs(n) <> 3
--> [[4]]
SELECT k, abs(n) FROM u FULL JOIN t ON k = id ORDER BY 1
--> [[1, 3], [4, 4], [5, 3]]
SELECT k, abs(n) FROM u RIGHT JOIN t ON k = id GROUP BY k
--> [[1, 3], [4, 4], [5, 3]]
SELECT sum(coalesce(m, 7)) FROM u INDEXED BY by_default RIGHT JOIN t ON k = id GROUP BY n
--> [[7], [8]]
SELECT sum((SELECT sum(abs(n) + m) FROM u)) FROM t INDEXED BY by_size GROUP BY n
--> [[5], [8]]
SELECT k FROM t WHERE n = -4 AND k = abs(n)
--> [[4]]
CREATE TABLE g (k INT, a, whole INT AS (CAST(a AS REAL)), next TEXT AS (a + 1))
CREATE INDEX converted ON g (k, whole, next)
INSERT INTO g VALUES (1, 2)
SELECT CAST(a AS REAL), whole, next FROM g WHERE k = 1
--> [[2.0, 2, "3"]]
SELECT max(a + 1), max(next) FROM g INDEXED BY converted GROUP BY k
--> [[3, "3"]]
DELETE FROM t WHERE k IN (SELECT k FROM u RIGHT JOIN t ON k = id WHERE abs(n) = 3)
SELECT k FROM t
--> [[4]]
