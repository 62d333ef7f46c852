CREATE TABLE t (n INT, r REAL AS (n))
INSERT INTO t VALUES (3), (5), (NULL)
SELECT r FROM t ORDER BY -n
--> [[null], [5.0], [3.0]]
SELECT x / 2 FROM (SELECT +r AS x FROM t UNION SELECT 8)
--> [[null], [1.5], [2.5], [4]]
CREATE TABLE copy (x)
INSERT INTO copy SELECT r FROM t
SELECT typeof(x) FROM copy
--> [["real"], ["real"], ["null"]]
CREATE INDEX t_r ON t (r, r / 2, r || '')
INSERT INTO t VALUES (7), (9)
DELETE FROM t WHERE r IN (3, 7)
PRAGMA integrity_check
--> [["ok"]]
