CREATE TABLE a (x INT, y INT)
CREATE INDEX ax ON a (x)
CREATE INDEX ay ON a (y)
INSERT INTO a VALUES (1, 1), (2, 2), (NULL, 3)
CREATE TABLE b (z INT)
INSERT INTO b VALUES (1), (5)
CREATE TABLE c (w INT)
INSERT INTO c VALUES (1)
SELECT count(*) FROM b CROSS JOIN a ON x = z OR y = z RIGHT JOIN c ON w = x WHERE z IS NULL
--> [[0]]
SELECT y FROM b JOIN c ON z = 1 RIGHT JOIN c d ON 0 CROSS JOIN a WHERE x IS z
--> [[3]]
SELECT y, w FROM a LEFT JOIN c ON x = 1 OR y = 2 ORDER BY 1
--> [[1, 1], [2, 1], [3, null]]
SELECT z, y FROM b LEFT JOIN a ON (x = z OR y = z) AND y > 0 ORDER BY 1
--> [[1, 1], [5, null]]
CREATE VIRTUAL TABLE fruit USING fts5 (name, tokenize = trigram)
INSERT INTO fruit VALUES ('apple'), ('pear')
SELECT name, w FROM fruit LEFT JOIN c ON name LIKE '%app%' ORDER BY 1
--> [["apple", 1], ["pear", null]]
SELECT w, name FROM c LEFT JOIN fruit ON fruit MATCH 'pear'
--> [[1, "pear"]]
DELETE FROM c WHERE w IN (SELECT w FROM b CROSS JOIN a ON x = z OR y = z RIGHT JOIN c ON w = x WHERE z IS NULL)
SELECT w FROM c
--> [[1]]
