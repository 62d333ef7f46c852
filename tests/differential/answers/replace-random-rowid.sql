CREATE TABLE t (k UNIQUE)
CREATE TABLE child (k REFERENCES t (k))
-- Once the largest rowid is taken, new ones are chosen at random.
INSERT INTO t (rowid, k) VALUES (9223372036854775807, -1), (1, 0)
WITH n (k) AS (SELECT 0 UNION ALL SELECT k + 1 FROM n WHERE k < 99) REPLACE INTO t SELECT k FROM n
PRAGMA integrity_check
--> [["ok"]]
