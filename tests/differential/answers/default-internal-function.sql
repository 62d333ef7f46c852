CREATE TABLE t (a DEFAULT (sqlite_drop_column(0, 'CREATE TABLE x (a, b)', 1)), b DEFAULT (abs(-2)))
INSERT INTO t DEFAULT VALUES
--> error: unknown function: sqlite_drop_column()
ALTER TABLE t DROP COLUMN a
ALTER TABLE t RENAME COLUMN b TO c
ALTER TABLE t RENAME TO u
INSERT INTO u DEFAULT VALUES RETURNING c
--> [[2]]
