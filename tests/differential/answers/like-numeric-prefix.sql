CREATE TABLE t (id INTEGER PRIMARY KEY, v COLLATE NOCASE)
CREATE INDEX by_v ON t (v)
INSERT INTO t (v) VALUES (9e999), (-9e999), (1.5e-9), (2.5e100), ('ink')
SELECT id FROM t WHERE v LIKE 'i%' ORDER BY +id
--> [[1], [5]]
SELECT id FROM t WHERE v LIKE '-inf%'
--> [[2]]
SELECT id FROM t WHERE v LIKE '1.5e-%'
--> [[3]]
SELECT id FROM t WHERE v LIKE 'ink%'
--> [[5]]
DELETE FROM t WHERE v LIKE '2.5E%' RETURNING id
--> [[4]]
