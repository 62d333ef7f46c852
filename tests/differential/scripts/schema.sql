-- Tables, indexes, views and their changes.
CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL DEFAULT 'none', n INT CHECK (n >= 0))
CREATE TABLE s (id INT PRIMARY KEY, b BLOB, r REAL, x ANY) STRICT
CREATE TABLE "odd ""name""" ([a b] TEXT COLLATE RTRIM, `c;d`, PRIMARY KEY ([a b] DESC)) WITHOUT ROWID
CREATE TABLE a (again)
CREATE TABLE IF NOT EXISTS a (again)
INSERT INTO a (name, n) VALUES ('x', 1), ('y', 2), ('z', NULL)
INSERT INTO s VALUES (1, x'00ff', 1, 1.0), (9223372036854775807, x'', 9e999, '1'), (-9007199254740993, NULL, -0.0, x'01')
INSERT INTO s VALUES ('one', NULL, NULL, NULL)
INSERT INTO "odd ""name""" VALUES ('k ', 'semi; colon -- and /* no comment */'), ('😀', char(0, 10, 13, 8232))
SELECT *, typeof(x), 1 AS id FROM s
CREATE UNIQUE INDEX a_name ON a (lower(name)) WHERE n > 0
CREATE VIEW v (who, twice) AS SELECT name, n * 2 FROM a
CREATE TABLE copied AS SELECT * FROM v
ALTER TABLE a ADD COLUMN g AS (n + 1)
ALTER TABLE a ADD COLUMN required NOT NULL
ALTER TABLE a RENAME COLUMN name TO title
ALTER TABLE a RENAME TO b
SELECT * FROM v
ALTER TABLE b DROP COLUMN g
ALTER TABLE b DROP COLUMN title
ALTER TABLE b ALTER COLUMN n TO n INT DEFAULT 7
ALTER TABLE copied ALTER COLUMN twice TO twice INT REFERENCES b (id)
ALTER TABLE copied ALTER COLUMN who TO who TEXT NOT NULL CHECK (who <> '')
ALTER TABLE copied ALTER COLUMN missing TO missing TEXT
INSERT INTO b (title) VALUES ('w') RETURNING *
INSERT INTO copied VALUES ('', 1)
INSERT INTO copied VALUES ('q', 99)
SELECT * FROM sqlite_sequence
UPDATE sqlite_sequence SET seq = 100
INSERT INTO b DEFAULT VALUES RETURNING id
EXPLAIN QUERY PLAN SELECT * FROM b WHERE lower(title) = 'x' AND n > 0
EXPLAIN SELECT 1
EXPLAIN QUERY PLAN CREATE TABLE never (a)
REINDEX
ANALYZE b
SELECT * FROM sqlite_stat1 WHERE tbl = 'b'
CREATE VIEW broken AS SELECT * FROM copied
DROP TABLE copied
SELECT * FROM broken
PRAGMA user_version = 12
PRAGMA application_id = 34
VACUUM
PRAGMA user_version
DROP VIEW broken
DROP INDEX a_name
DROP INDEX a_name
CREATE TABLE new_b (id INTEGER PRIMARY KEY, title TEXT)
+ INSERT INTO new_b SELECT id, title FROM b
+ DROP VIEW v
+ DROP TABLE b
+ ALTER TABLE new_b RENAME TO b
CREATE TABLE half (a)
+ INSERT INTO nowhere VALUES (1)
CREATE TABLE scattered (a) RANDOM ROWID
+ INSERT INTO scattered (rowid, a) VALUES (5, 1)
CREATE TABLE sqlite_mine (a)
UPDATE sqlite_schema SET sql = ''
SELEC 1
