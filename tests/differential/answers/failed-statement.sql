CREATE TABLE t (n INT) STRICT
INSERT INTO t VALUES (1), ('two')
--> error: cannot store TEXT value in INT column t.n
REPLACE INTO t (rowid) VALUES (1), ('two')
--> error: datatype mismatch
INSERT INTO t VALUES (3), ('4')
SELECT n FROM t
--> [[3], [4]]
