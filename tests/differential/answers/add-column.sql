CREATE TABLE t (a)
INSERT INTO t VALUES (1)
ALTER TABLE t ADD b TEXT DEFAULT '--' -- a remark
ALTER TABLE t ADD c INT /* kept */ ;
ALTER TABLE t ADD d NOT NULL DEFAULT (CAST(NULL AS INT))
--> error: Cannot add a NOT NULL column with default value NULL
ALTER TABLE t ADD d DEFAULT (CAST(NULL AS INT))
SELECT * FROM t
--> [[1, "--", null, null]]
