-- libSQL only
CREATE TABLE points (id INTEGER PRIMARY KEY, at F32_BLOB(2))
CREATE INDEX near ON points (libsql_vector_idx(at, 'metric=l2', 'search_l=4'))
WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40) INSERT INTO points SELECT i, vector32(json_array(i % 7, i / 7)) FROM n
SELECT count(DISTINCT id) FROM vector_top_k('near', vector32('[3, 3]'), 30)
--> [[30]]
SELECT count(DISTINCT id) FROM vector_top_k('near', '[3, 3]', 2147483648)
--> [[40]]
SELECT count(DISTINCT id) FROM vector_top_k('near', '[3, 3]', 4294967297)
--> [[40]]
SELECT count(DISTINCT id) FROM vector_top_k('near', '[3, 3]', 9223372036854775807)
--> [[40]]
SELECT count(DISTINCT id) FROM vector_top_k('near', '[3, 3]', 1e30)
--> [[40]]
SELECT count(DISTINCT id) FROM vector_top_k('near', '[3, 3]', -4294967295)
--> error: non-negative
SELECT count(DISTINCT id) FROM vector_top_k('near', '[3, 3]', 4294967296.5)
--> error: must be an integer
SELECT id FROM vector_top_k('near', '[3.2, 3.1]', 4294967296) LIMIT 3
--> [[24], [25], [31]]
