CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
CREATE TABLE b (x INT, y INT);
INSERT INTO b VALUES (2, 5), (4, 6);
CREATE TABLE c (x INT, y INT);
INSERT INTO c VALUES (2, 0), (4, 1), (9, 9);
CREATE VIEW v AS SELECT x, y FROM c UNION ALL SELECT b.x, a.y FROM a RIGHT JOIN b ON a.x = b.x;
SELECT * FROM v WHERE ifnull(y, 0) > 5 ORDER BY 1;
--> [[2, 20], [9, 9]]
SELECT v.x, c.y FROM v JOIN c ON c.x = v.x ORDER BY 1;
--> [[2, 0], [2, 0], [4, 1], [4, 1], [9, 9]]
SELECT c.x FROM (SELECT a.x FROM a FULL JOIN b ON a.x = b.x UNION ALL SELECT x FROM b) u JOIN c ON c.x = u.x ORDER BY 1;
--> [[2], [2], [4]]
DELETE FROM b WHERE x IN (SELECT x FROM v WHERE ifnull(y, 0) > 5);
SELECT x FROM b;
--> [[4]]
