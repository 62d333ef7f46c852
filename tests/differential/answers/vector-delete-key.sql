-- libSQL only
CREATE TABLE t (k PRIMARY KEY, e F32_BLOB(2)) WITHOUT ROWID
CREATE INDEX near ON t (libsql_vector_idx(e, 'metric=l2'))
INSERT INTO t VALUES (2, vector32('[2, 0]')), (1, vector32('[1, 0]')), ('later', NULL), ('never', NULL)
UPDATE t SET e = vector32('[3, 0]') WHERE k = 'later'
DELETE FROM t WHERE k = 'never'
DELETE FROM t WHERE k = 1
SELECT id FROM vector_top_k('near', '[0, 0]', 5)
--> [[2], ["later"]]
