CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
CREATE TABLE b (x INT, y INT);
INSERT INTO b VALUES (2, 5), (4, 6);
CREATE TABLE c (x INT, y INT);
INSERT INTO c VALUES (2, 0), (4, 1), (9, 9);
SELECT a.* FROM a RIGHT JOIN b USING (x) ORDER BY b.x;
--> [[2, 20], [null, null]]
SELECT a.*, b.* FROM a FULL JOIN b USING (x) ORDER BY a.x;
--> [[null, null, 4, 6], [1, 10, null, null], [2, 20, 2, 5], [3, null, null, null]]
SELECT a.* FROM (a JOIN (SELECT 1 AS z) ON 1) RIGHT JOIN b USING (x) ORDER BY b.x;
--> [[2, 20], [null, null]]
SELECT * FROM a RIGHT JOIN b USING (x) ORDER BY b.x;
--> [[2, 20, 5], [4, null, 6]]
