CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
CREATE TABLE b (x INT, y INT);
INSERT INTO b VALUES (2, 5), (4, 6);
CREATE TABLE c (x INT, y INT);
INSERT INTO c VALUES (2, 0), (4, 1), (9, 9);
CREATE VIEW v AS SELECT x, y > 15 AS flag, y AS plain FROM (SELECT DISTINCT * FROM a);
SELECT v.x, b.x FROM v LEFT JOIN b ON v.flag ORDER BY 1, 2;
--> [[1, null], [2, 2], [2, 4], [3, null]]
SELECT v.x, b.x FROM v LEFT JOIN b ON v.plain ORDER BY 1, 2;
--> [[1, 2], [1, 4], [2, 2], [2, 4], [3, null]]
SELECT count(*) FROM v JOIN b ON v.flag AND v.x = 1 RIGHT JOIN c ON v.flag;
--> [[3]]
SELECT u.x, b.x FROM (SELECT x, rowid - 1 AS n FROM a) u LEFT JOIN b ON u.n ORDER BY 1, 2;
--> [[1, null], [2, 2], [2, 4], [3, 2], [3, 4]]
DELETE FROM a WHERE x NOT IN (SELECT v.x FROM v LEFT JOIN b ON v.flag);
SELECT x FROM a;
--> [[1], [2], [3]]
