-- libSQL only
-- Most of many equal vectors cannot be reached in the graph.
CREATE TABLE same (name TEXT PRIMARY KEY, e F32_BLOB(2)) WITHOUT ROWID
CREATE INDEX near_same ON same (libsql_vector_idx(e, 'metric=l2'))
WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 60) INSERT INTO same SELECT 'row ' || i, vector32(json_array(i % 2, 1)) FROM n
INSERT INTO same VALUES ('no vector', NULL)
SELECT count(DISTINCT id), sum(substr(id, 5) % 2) FROM vector_top_k('near_same', '[1, 1]', 30)
--> [[30, 30]]
SELECT count(DISTINCT id) FROM vector_top_k('near_same', '[1, 1]', 100)
--> [[60]]
CREATE TABLE t (id INTEGER PRIMARY KEY, e F32_BLOB(2))
CREATE INDEX near ON t (libsql_vector_idx(e, 'metric=l2'))
WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 150) INSERT INTO t SELECT i, vector32(json_array(i * 37 % 151, i * i % 67)) FROM n
-- This index has lost nine nodes in ten, and nothing was linked around them.
CREATE TABLE scattered (id INTEGER PRIMARY KEY, e F32_BLOB(2))
INSERT INTO scattered SELECT * FROM t WHERE id % 10 = 0
CREATE TABLE near_scattered_shadow (index_key INTEGER, data BLOB, PRIMARY KEY (index_key))
INSERT INTO near_scattered_shadow SELECT * FROM near_shadow WHERE index_key IN (SELECT id FROM scattered)
INSERT INTO libsql_vector_meta_shadow SELECT 'near_scattered', metadata FROM libsql_vector_meta_shadow WHERE name = 'near'
CREATE INDEX near_scattered ON scattered (libsql_vector_idx(e, 'metric=l2'))
SELECT count(*) FROM scattered s WHERE s.id IN (SELECT k.id FROM vector_top_k('near_scattered', s.e, 1) k)
--> [[15]]
SELECT count(DISTINCT id) FROM vector_top_k('near_scattered', '[70, 30]', 14)
--> [[14]]
-- This one has lost all nodes between two groups.
CREATE TABLE split (id INTEGER PRIMARY KEY, e F32_BLOB(2))
INSERT INTO split SELECT * FROM t WHERE id * 37 % 151 NOT BETWEEN 11 AND 140
CREATE TABLE near_split_shadow (index_key INTEGER, data BLOB, PRIMARY KEY (index_key))
INSERT INTO near_split_shadow SELECT * FROM near_shadow WHERE index_key IN (SELECT id FROM split)
INSERT INTO libsql_vector_meta_shadow SELECT 'near_split', metadata FROM libsql_vector_meta_shadow WHERE name = 'near'
CREATE INDEX near_split ON split (libsql_vector_idx(e, 'metric=l2'))
SELECT count(*) FROM split s WHERE s.id IN (SELECT k.id FROM vector_top_k('near_split', s.e, 1) k)
--> [[20]]
SELECT count(DISTINCT id) FROM vector_top_k('near_split', '[70, 30]', 19)
--> [[19]]
