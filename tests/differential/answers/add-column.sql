CREATE TABLE t (a)
INSERT INTO t VALUES (1)
ALTER TABLE t ADD b TEXT DEFAULT '--' -- a remark
ALTER TABLE t ADD c INT /* kept */ ;
ALTER TABLE t ADD d DEFAULT (CAST(NULL AS INT))
SELECT * FROM t
--> [[1, "--", null, null]]
ALTER TABLE t ADD e TEXT DEFAULT 1.50
--> error: existing rows would get another default
--sqlite> []
ALTER TABLE t ADD f INT DEFAULT (CAST('1e2' AS INT))
--> error: existing rows would get another default
--sqlite> []
ALTER TABLE t ADD g REAL DEFAULT 9007199254740993
--> error: existing rows would get another default
--sqlite> []
ALTER TABLE t ADD h TEXT DEFAULT -1.5
ALTER TABLE t ADD i REAL DEFAULT 3
ALTER TABLE t ADD j DECIMAL DEFAULT 0.00
ALTER TABLE t ADD k TEXT DEFAULT (CAST('7' AS INT))
ALTER TABLE t ADD l TEXT DEFAULT false
ALTER TABLE t ADD m INT DEFAULT '5'
SELECT h, i, j, k, l, m FROM t
--> [["-1.5", 3.0, 0, "7", "0", 5]]
CREATE TABLE empty (a)
ALTER TABLE empty ADD b TEXT DEFAULT 1.50
