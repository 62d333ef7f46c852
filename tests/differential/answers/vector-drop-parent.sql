-- libSQL only
CREATE TABLE docs (id INTEGER PRIMARY KEY, up REFERENCES docs ON DELETE SET NULL, e F32_BLOB(2))
CREATE TABLE chunks (doc REFERENCES docs ON DELETE CASCADE, e F32_BLOB(2))
CREATE INDEX near_doc ON docs (libsql_vector_idx(e))
CREATE INDEX near_chunk ON chunks (libsql_vector_idx(e))
INSERT INTO docs VALUES (1, NULL, vector32('[1, 2]')), (2, 1, vector32('[2, 1]'))
INSERT INTO chunks VALUES (1, vector32('[1, 2]')), (NULL, vector32('[2, 1]'))
DROP TABLE docs
SELECT index_key FROM near_chunk_shadow
--> [[2]]
PRAGMA integrity_check
--> [["ok"]]
