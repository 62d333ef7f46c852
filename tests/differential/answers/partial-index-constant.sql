CREATE TABLE t (k INT, n INT, s TEXT)
INSERT INTO t VALUES (1, 1, '007'), (2, 0, '[1]')
CREATE INDEX by_cast ON t (k) WHERE s = CAST(7 AS INT)
SELECT s FROM t INDEXED BY by_cast WHERE k = 1 AND s = CAST(7 AS INT)
--> [["007"]]
CREATE INDEX by_json ON t (k) WHERE s = json('[1]')
SELECT json_array(s) FROM t WHERE k = 2 AND s = json('[1]')
--> [["[\"[1]\"]"]]
CREATE TABLE u (x INT)
INSERT INTO u VALUES (1), (2), (1)
CREATE INDEX by_function ON t (k) WHERE n = abs(-1)
SELECT x, n FROM u LEFT JOIN t ON k = x AND n = abs(-1) ORDER BY u.rowid
--> [[1, 1], [2, null], [1, 1]]
CREATE INDEX by_literal ON t (k) WHERE n = 1
SELECT k FROM t WHERE (k = 1 AND n = 1 AND n + k > 0) OR (k = 7 AND n = 1)
--> [[1]]
