-- libSQL only
CREATE TABLE t (id INTEGER PRIMARY KEY, e F32_BLOB(2))
CREATE INDEX near ON t (libsql_vector_idx(e, 'metric=l2'))
CREATE VIEW missed AS SELECT count(*) FROM t WHERE t.id NOT IN (SELECT k.id FROM vector_top_k('near', t.e, 1) k)
WITH n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 59) INSERT INTO t SELECT i, vector32(json_array(i * 37 % 101, i * i % 67)) FROM n
-- The same vectors get new rowids.
UPDATE t SET id = id + 100 WHERE id % 2 = 0
SELECT * FROM missed
--> [[0]]
UPDATE t SET e = vector32(json_array(id * 11 % 103 + 0.5, id % 71)) WHERE id % 3 = 0
SELECT * FROM missed
--> [[0]]
DELETE FROM t WHERE id % 7 <> 0
SELECT * FROM missed
--> [[0]]
