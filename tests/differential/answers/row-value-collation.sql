CREATE TABLE loose (n INT, s COLLATE NOCASE)
CREATE INDEX loose_ns ON loose (n, s)
INSERT INTO loose VALUES (1, 'a'), (1, 'C'), (NULL, 'z')
CREATE TABLE exact (n INT, s TEXT)
INSERT INTO exact VALUES (1, 'B')
SELECT l.s FROM exact e CROSS JOIN loose l WHERE (e.n, e.s) < (l.n, l.s) ORDER BY 1
--> [["a"], ["C"]]
SELECT l.s FROM exact e CROSS JOIN loose l WHERE (l.n, l.s) > (e.n, e.s) ORDER BY 1
--> [["C"]]
SELECT (1, 'Z') IN loose, (1, 'A') IN loose, (1, 'q') IN loose
--> [[null, 1, 0]]
SELECT (1, 'A') = (SELECT n, s FROM loose WHERE s = 'a'), (1, 'A' COLLATE NOCASE) = (SELECT n, s FROM loose WHERE s = 'a')
--> [[0, 1]]
SELECT (SELECT n, s FROM loose WHERE s = 'a') IN (SELECT 1, 'A'), (SELECT n, s FROM loose WHERE s = 'a') BETWEEN (1, 'A') AND (1, 'B')
--> [[0, 0]]
DELETE FROM exact WHERE (n, 'Z') NOT IN loose
SELECT * FROM exact
--> [[1, "B"]]
