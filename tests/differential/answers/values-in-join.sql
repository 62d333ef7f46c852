CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
CREATE TABLE b (x INT, y INT);
INSERT INTO b VALUES (2, 5), (4, 6);
CREATE TABLE c (x INT, y INT);
INSERT INTO c VALUES (2, 0), (4, 1), (9, 9);
CREATE INDEX ax ON a (x);
CREATE INDEX bx ON b (x);
SELECT x, k FROM a LEFT JOIN (SELECT column1 * 10 AS k FROM (VALUES (1), (2))) ON x <> 2 ORDER BY 1, 2;
--> [[1, 10], [1, 20], [2, null], [3, 10], [3, 20]]
SELECT x FROM (SELECT x FROM a UNION ALL SELECT x FROM b) CROSS JOIN (VALUES (1), (2), (3)) ORDER BY 1;
--> [[1], [1], [1], [2], [2], [2], [2], [2], [2], [3], [3], [3], [4], [4], [4]]
SELECT x FROM (SELECT x FROM a UNION ALL SELECT x FROM b) LEFT JOIN (SELECT * FROM (VALUES (1), (2))) ORDER BY 1;
--> [[1], [1], [2], [2], [2], [2], [3], [3], [4], [4]]
SELECT x, column2 FROM a LEFT JOIN (VALUES (1, 'one'), (3, 'three')) ON x = column1 ORDER BY 1;
--> [[1, "one"], [2, null], [3, "three"]]
