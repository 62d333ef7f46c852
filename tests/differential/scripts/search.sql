-- FTS5, R*Tree and vectors.
CREATE TABLE posts (id INTEGER PRIMARY KEY, title, body)
CREATE VIRTUAL TABLE f USING fts5(title, body, content = posts, content_rowid = id, tokenize = 'porter unicode61', prefix = 2)
CREATE TRIGGER posts_insert AFTER INSERT ON posts BEGIN INSERT INTO f (rowid, title, body) VALUES (new.id, new.title, new.body); END
CREATE TRIGGER posts_delete AFTER DELETE ON posts BEGIN INSERT INTO f (f, rowid, title, body) VALUES ('delete', old.id, old.title, old.body); END
INSERT INTO posts VALUES (1, 'Tides', 'The tide is rising fast'), (2, 'Boats', 'A rising tide lifts all boats'), (3, 'Café', 'No boats here')
SELECT rowid, bm25(f, 2.0, 1.0) AS score, snippet(f, 1, '<', '>', '…', 3) AS part FROM f WHERE f MATCH 'rise OR cafe' ORDER BY rank
SELECT highlight(f, 1, '[', ']') FROM f('NEAR(tide boats, 3) NOT title:ti*')
SELECT p.id, highlight(x.f, 0, '[', ']') AS marked FROM f AS x JOIN posts AS p ON p.id = x.rowid WHERE x.f MATCH 'boat'
SELECT * FROM f('"unfinished')
DELETE FROM posts WHERE id = 1
INSERT INTO f (f, rank) VALUES ('rank', 'bm25(5.0, 1.0)')
INSERT INTO f (f) VALUES ('optimize')
INSERT INTO f (f) VALUES ('rebuild')
INSERT INTO f (f, rank) VALUES ('integrity-check', 1)
CREATE VIRTUAL TABLE terms USING fts5vocab(f, instance)
CREATE VIRTUAL TABLE grams USING fts5(a, tokenize = trigram)
INSERT INTO grams VALUES ('waterline'), ('watermark')
SELECT * FROM grams WHERE a LIKE '%rmar%'
ALTER TABLE grams RENAME TO trigrams
CREATE VIRTUAL TABLE bare USING fts5(a, content = '', contentless_delete = 1)
INSERT INTO bare (rowid, a) VALUES (7, 'seven'), (8, 'eight')
DELETE FROM bare WHERE rowid = 7
SELECT rowid FROM bare('seven OR eight')
SELECT * FROM f_config
CREATE VIRTUAL TABLE r USING rtree(id, x0, x1, y0, y1, +label)
INSERT INTO r WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 120) SELECT i, i, i + 2.5, i % 7, i % 7 + 1, 'box ' || i FROM s
INSERT INTO r VALUES (500, 2, 1, 0, 0, 'inside out')
UPDATE r SET x1 = x1 + 10 WHERE id = 5
DELETE FROM r WHERE id > 100
SELECT id, label FROM r WHERE x0 <= 12 AND x1 >= 11 AND y0 >= 3 ORDER BY id
SELECT rtreecheck('r')
CREATE TABLE e (id INTEGER PRIMARY KEY, v F32_BLOB(3))
INSERT INTO e VALUES (1, vector32('[1,0,0]')), (2, vector32('[0,1,0]')), (3, vector32('[1,1,0.5]')), (4, NULL)
-- A search starts at a random row. With these settings every row has an edge to every other, so the answers are certain.
CREATE INDEX e_index ON e (libsql_vector_idx(v, 'alpha=1000', 'max_neighbors=16'))
INSERT INTO e VALUES (5, vector32('[0.9,0.1,3]'))
INSERT INTO e VALUES (6, vector32('[1,2]'))
SELECT id FROM vector_top_k('e_index', '[1,0.2,0]', 3)
UPDATE e SET v = vector32('[-1,0,0]') WHERE id = 1
DELETE FROM e WHERE id = 2
SELECT e.id, vector_extract(v) AS v, vector_distance_cos(v, '[1,0.2,0]') AS d FROM vector_top_k('e_index', '[1,0.2,0]', 2) AS k JOIN e ON e.id = k.id
SELECT id FROM vector_top_k('missing', '[1,0,0]', 1)
REINDEX e_index
VACUUM
SELECT name FROM libsql_vector_meta_shadow
SELECT id FROM vector_top_k('e_index', '[0,0,1]', 2)
CREATE TABLE small (k TEXT PRIMARY KEY, v F8_BLOB(4))
+ CREATE INDEX small_index ON small (libsql_vector_idx(v, 'metric=l2', 'compress_neighbors=float8'))
+ INSERT INTO small VALUES ('a', vector8('[1,2,3,4]')), ('b', vector8('[4,3,2,1]'))
SELECT * FROM vector_top_k('small_index', vector8('[4,3,2,2]'), 1)
DROP INDEX small_index
DROP TABLE small
