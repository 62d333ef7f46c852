-- libSQL only
-- The depth at which a chain is refused depends on the compiler, so the engine's tests of its guards cover chains.
CREATE TABLE t (a)
INSERT INTO t VALUES (1)
ALTER TABLE t ADD b AS (a + 1)
ALTER TABLE t ADD "c ""quoted""" AS (b * 2) NOT NULL
ALTER TABLE t ADD d AS (d + b)
--> error: generated column loop
SELECT * FROM t
--> [[1, 2, 4]]
-- The new column is not computed for existing rows.
ALTER TABLE t ADD d AS (json('[' || a))
SELECT d FROM t
--> error: malformed JSON
