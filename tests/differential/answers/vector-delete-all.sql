-- libSQL only
CREATE TABLE t (id INTEGER PRIMARY KEY, e F32_BLOB(2))
CREATE INDEX near ON t (libsql_vector_idx(e, 'metric=l2'))
INSERT INTO t VALUES (1, vector32('[1, 0]')), (2, vector32('[2, 0]'))
DELETE FROM t
SELECT count(*) FROM near_shadow
--> [[0]]
INSERT INTO t VALUES (1, vector32('[9, 0]'))
SELECT id FROM vector_top_k('near', '[2, 0]', 5)
--> [[1]]
CREATE TABLE named (name TEXT PRIMARY KEY, e F32_BLOB(2)) WITHOUT ROWID
CREATE INDEX near_named ON named (libsql_vector_idx(e))
CREATE TRIGGER latest AFTER INSERT ON t BEGIN DELETE FROM named; INSERT INTO named VALUES ('row ' || new.id, new.e); END
INSERT INTO t VALUES (2, vector32('[2, 0]')), (3, vector32('[3, 0]')), (4, vector32('[4, 0]'))
SELECT id FROM vector_top_k('near_named', '[2, 0]', 5)
--> [["row 4"]]
-- This index gets the nodes of four rows although its table has one, as in a dump of an older release.
CREATE TABLE old (id INTEGER PRIMARY KEY, e F32_BLOB(2))
INSERT INTO old SELECT * FROM t WHERE id = 1
CREATE TABLE stale_shadow (index_key INTEGER, data BLOB, PRIMARY KEY (index_key))
INSERT INTO stale_shadow SELECT * FROM near_shadow
INSERT INTO libsql_vector_meta_shadow SELECT 'stale', metadata FROM libsql_vector_meta_shadow WHERE name = 'near'
CREATE INDEX stale ON old (libsql_vector_idx(e, 'metric=l2'))
SELECT id FROM vector_top_k('stale', '[2, 0]', 1)
--> [[1]]
INSERT INTO old VALUES (2, vector32('[20, 0]')), (3, NULL)
SELECT id FROM vector_top_k('stale', '[2, 0]', 5)
--> [[1], [2]]
DELETE FROM old WHERE id > 0
INSERT INTO old VALUES (4, vector32('[1, 1]'))
SELECT index_key FROM stale_shadow
--> [[4]]
PRAGMA integrity_check
--> [["ok"]]
