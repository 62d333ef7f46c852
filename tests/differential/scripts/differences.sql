-- Statements that the table of differences names, and that no other program has.
CREATE TABLE t (a)
ATTACH ':memory:' AS more
VACUUM INTO ':memory:'
CREATE TEMP TABLE near (e F32_BLOB(2))
+ CREATE INDEX temp.by_vector ON near (libsql_vector_idx(e))
SELECT "no column"
PRAGMA double_quoted_strings
SELECT 'abc' REGEXP 'b+'
SELECT length(uuid4())
SELECT sqrt(4)
CREATE VIRTUAL TABLE f USING fts5(a)
DELETE FROM f_data
CREATE TEMP TABLE f (a)
+ DROP TABLE temp.f
CREATE TABLE page_content (a)
CREATE VIRTUAL TABLE page USING fts5(a, content = page_content)
INSERT INTO page_content VALUES (1)
SELECT length(zeroblob(900000000))
SELECT 1.8446744073709551e19
PRAGMA foreign_keys = OFF
+ PRAGMA foreign_keys
SELECT * FROM t
+ PRAGMA synchronous = 2
SELECT * FROM t
+ PRAGMA wal_checkpoint
SELECT * FROM t
+ VACUUM
PRAGMA journal_mode = DELETE
CREATE TABLE liked (a, is_x AS (a LIKE 'x%') STORED)
PRAGMA case_sensitive_like = ON
+ INSERT INTO liked VALUES ('X')
