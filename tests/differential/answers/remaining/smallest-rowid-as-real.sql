-- Fault: The real `-9223372036854775808.0` is not converted to an integer, so it does not find that rowid.
-- Way round: Write it as an integer.
CREATE TABLE t (id INTEGER PRIMARY KEY)
INSERT INTO t VALUES (-9223372036854775808)
SELECT count(*) FROM t WHERE id = -9223372036854775808.0
--> [[0]]
--sqlite> [[1]]
SELECT count(*) FROM t WHERE id = -9223372036854775808
--> [[1]]
