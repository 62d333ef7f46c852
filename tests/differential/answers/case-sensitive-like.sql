-- Scripts cannot set the PRAGMA, so crates/engine/tests/it/connection.rs does. This is the behaviour that it must restore.
CREATE TABLE t (a)
CREATE INDEX liked ON t (a) WHERE a LIKE 'x%'
INSERT INTO t VALUES ('X1'), ('y')
SELECT a FROM t INDEXED BY liked WHERE a LIKE 'x%'
--> [["X1"]]
