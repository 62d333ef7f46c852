-- libSQL only
CREATE TABLE points (id INTEGER PRIMARY KEY, at F32_BLOB(2))
CREATE INDEX near ON points (libsql_vector_idx(at, 'metric=l2', 'search_l=4'))
WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40) INSERT INTO points SELECT i, vector32(json_array(i % 7, i / 7)) FROM n
SELECT count(DISTINCT id) FROM vector_top_k('near', vector32('[3, 3]'), 30)
--> [[30]]
