-- libSQL only
CREATE TABLE t (e F32_BLOB(2))
CREATE INDEX near ON t (libsql_vector_idx(e, 'metric=l2'))
CREATE INDEX wide ON t (libsql_vector_idx(e, 'metric=l2', 'search_l=536870913', 'insert_l=536870913'))
INSERT INTO t SELECT vector32(json_array(value, 1)) FROM json_each('[1, 2, 3, 4, 5, 6, 7, 8]')
SELECT count(*) FROM vector_top_k('near', '[1, 1]', 0)
--> [[0]]
SELECT count(*) FROM vector_top_k('near', '[1, 1]', 536870913)
--> [[8]]
SELECT count(*) FROM vector_top_k('near', '[1, 1]', 2147483647)
--> [[8]]
SELECT id FROM vector_top_k('wide', '[1, 1]', 2)
--> [[1], [2]]
