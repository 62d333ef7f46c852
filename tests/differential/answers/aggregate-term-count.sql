-- libSQL only
CREATE TABLE t (n)
INSERT INTO t VALUES (1)
CREATE VIEW v0 AS SELECT x FROM t LEFT JOIN (SELECT 1 AS x FROM t)
-- Each view has eight times as many terms as the one before.
CREATE VIEW v1 AS SELECT x + x + x + x + x + x + x + x AS x FROM v0
CREATE VIEW v2 AS SELECT x + x + x + x + x + x + x + x AS x FROM v1
CREATE VIEW v3 AS SELECT x + x + x + x + x + x + x + x AS x FROM v2
CREATE VIEW v4 AS SELECT x + x + x + x + x + x + x + x AS x FROM v3
CREATE VIEW v5 AS SELECT x + x + x + x + x + x + x + x AS x FROM v4
SELECT sum(x) FROM v2
--> [[64]]
SELECT sum(x + x) FROM v5
--> error: aggregate terms
