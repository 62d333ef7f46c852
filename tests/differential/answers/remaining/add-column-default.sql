-- Fault: In existing rows, `ADD COLUMN` converts some defaults differently from an `INSERT`: a real for a `TEXT` column, a `CAST` of a text with an exponent, and an integer beyond 2^53 for an indexed `REAL` column.
-- Way round: Write the default as a literal of the column's type.
CREATE TABLE t (a)
INSERT INTO t VALUES (1)
ALTER TABLE t ADD b TEXT DEFAULT 1.50
ALTER TABLE t ADD c INT DEFAULT (CAST('1e2' AS INT))
ALTER TABLE t ADD d REAL DEFAULT 9007199254740993
CREATE INDEX t_d ON t (d)
SELECT b, c FROM t
--> [["1.50", 100]]
--sqlite> [["1.5", 1]]
SELECT count(*) FROM t WHERE d = 9007199254740992
--> [[0]]
--sqlite> [[1]]
DROP INDEX t_d
ALTER TABLE t ADD e TEXT DEFAULT '1.5'
SELECT e FROM t
--> [["1.5"]]
