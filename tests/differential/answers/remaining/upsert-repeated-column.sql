-- Fault: A unique index that names a column twice, such as `(a, a)`, is taken for the conflict target `(a, b)`.
-- Way round: Name each column once in an index.
CREATE TABLE t (a, b)
CREATE UNIQUE INDEX twice ON t (a, a)
INSERT INTO t VALUES (1, 2) ON CONFLICT (a, b) DO NOTHING
--> []
--sqlite> error: ON CONFLICT clause does not match any PRIMARY KEY or UNIQUE constraint
DROP INDEX twice
CREATE UNIQUE INDEX once ON t (a)
INSERT INTO t VALUES (1, 2) ON CONFLICT (a, b) DO NOTHING
--> error: ON CONFLICT clause does not match any PRIMARY KEY or UNIQUE constraint
