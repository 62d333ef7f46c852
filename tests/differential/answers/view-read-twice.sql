CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
CREATE TABLE b (x INT, y INT);
INSERT INTO b VALUES (2, 5), (4, 6);
CREATE TABLE c (x INT, y INT);
INSERT INTO c VALUES (2, 0), (4, 1), (9, 9);
CREATE VIEW v AS SELECT x, y FROM b UNION ALL SELECT x + 100, NULL FROM a;
SELECT one.x, two.y FROM c LEFT JOIN v one ON one.x = c.x LEFT JOIN v two ON two.x = c.x ORDER BY c.x;
--> [[2, 5], [4, 6], [null, null]]
SELECT one.y, two.x FROM c LEFT JOIN v one ON one.x = c.x LEFT JOIN v two ON two.x = c.x ORDER BY c.x;
--> [[5, 2], [6, 4], [null, null]]
DELETE FROM c WHERE x IN (SELECT c.x FROM c LEFT JOIN v one ON one.x = c.x LEFT JOIN v two ON two.x = one.x WHERE two.y IS NULL);
SELECT x FROM c;
--> [[2], [4]]
