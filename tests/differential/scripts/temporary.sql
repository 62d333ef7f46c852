-- Temporary objects. libSQL keeps them for its connection, so each step drops its own.
CREATE TABLE t (a)
INSERT INTO t VALUES (1), (2)
CREATE TEMP TABLE waiting AS SELECT * FROM t
+ CREATE INDEX by_a ON waiting (a)
+ DELETE FROM t
+ INSERT INTO t SELECT a * 10 FROM waiting
+ DROP TABLE waiting
CREATE TABLE temp.t (b)
+ INSERT INTO t VALUES ('hides')
+ CREATE TEMP VIEW both AS SELECT * FROM t UNION ALL SELECT * FROM main.t
+ SELECT * FROM both
+ SELECT type, name, sql FROM sqlite_temp_schema
+ DROP VIEW both
+ DROP TABLE t
SELECT * FROM t
CREATE TEMP TRIGGER twice AFTER INSERT ON t WHEN new.a < 5 BEGIN INSERT INTO t VALUES (new.a + 5); END
+ INSERT INTO t VALUES (3)
+ DROP TRIGGER twice
INSERT INTO t VALUES (4)
CREATE VIRTUAL TABLE f USING fts5(a)
+ INSERT INTO f VALUES ('low tide'), ('high tide')
+ CREATE VIRTUAL TABLE temp.words USING fts5vocab(main, f, row)
+ SELECT * FROM words
+ DROP TABLE words
CREATE TEMP TABLE ended (a)
+ INSERT INTO ended VALUES (1)
SELECT * FROM ended
CREATE TEMP TABLE alone (a)
