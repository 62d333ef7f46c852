-- libSQL only
-- The patches must leave these queries their indexes. abs(trap) fails in the first row, which only a scan of the table reads.
CREATE TABLE t (id INTEGER PRIMARY KEY, a INT, b INT, mail TEXT COLLATE NOCASE, state TEXT, k INT, doc TEXT, trap INT)
INSERT INTO t VALUES (1, 0, 0, 'z', 'open', 0, '{"n":"z"}', -9223372036854775808), (2, 5, 6, 'Ann', 'open', 5, '{"n":"bo"}', 1)
CREATE INDEX by_a ON t (a, b)
CREATE INDEX by_mail ON t (mail)
CREATE INDEX by_lower ON t (lower(mail))
CREATE INDEX by_name ON t ((doc ->> 'n') COLLATE NOCASE)
CREATE INDEX unfinished ON t (k) WHERE state <> 'done'
CREATE TABLE wanted (x INT, y INT, address TEXT COLLATE NOCASE)
INSERT INTO wanted VALUES (5, 6, 'ANN')
CREATE VIEW checked AS SELECT * FROM t WHERE abs(trap)
CREATE VIEW twice AS SELECT * FROM checked UNION ALL SELECT * FROM checked
SELECT id FROM checked WHERE +a = 5
--> error: integer overflow
SELECT id FROM checked WHERE (a, b) IN (VALUES (5, 6), (7, 8))
--> [[2]]
SELECT id FROM checked WHERE (a, k) IN (SELECT x, max(y) - 1 FROM wanted GROUP BY x)
--> [[2]]
SELECT id FROM checked WHERE (a, b) > (5, 1)
--> [[2]]
SELECT id FROM checked WHERE mail IN (SELECT address FROM wanted)
--> [[2]]
SELECT id FROM checked CROSS JOIN wanted WHERE mail = address AND address = 'ann'
--> [[2]]
SELECT id FROM checked WHERE mail = 'ann' OR mail = 'bob'
--> [[2]]
SELECT id FROM checked WHERE mail LIKE 'a%' OR mail LIKE 'i%'
--> [[2]]
SELECT id FROM wanted LEFT JOIN t ON abs(trap) AND (a = x OR mail = address)
--> [[2]]
SELECT id FROM checked WHERE lower(mail) = 'ann'
--> [[2]]
SELECT id FROM wanted JOIN t INDEXED BY unfinished ON k = x AND state <> 'done' WHERE state = 'open'
--> [[2]]
SELECT count(*) FROM checked GROUP BY a HAVING a = 5
--> [[1]]
SELECT count(*) FROM t WHERE abs(trap) GROUP BY doc ->> 'n' HAVING doc ->> 'n' LIKE 'b%'
--> [[1]]
SELECT n FROM (SELECT a, count(*) OVER (PARTITION BY a) AS n FROM checked) WHERE a = 5
--> [[1]]
SELECT id FROM twice WHERE a = 5
--> [[2], [2]]
SELECT id FROM (VALUES (5), (7)) JOIN twice ON a = column1 ORDER BY 1
--> [[2], [2]]
