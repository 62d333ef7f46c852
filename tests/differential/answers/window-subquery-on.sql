CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
CREATE TABLE b (x INT, y INT);
INSERT INTO b VALUES (2, 5), (4, 6);
CREATE TABLE c (x INT, y INT);
INSERT INTO c VALUES (2, 0), (4, 1), (9, 9);
SELECT rank() OVER (ORDER BY x), (SELECT count(*) FROM b LEFT JOIN c ON a.y) FROM a;
--> [[1, 6], [2, 6], [3, 2]]
SELECT rank() OVER (ORDER BY x), (SELECT count(*) FROM b JOIN b again ON a.y RIGHT JOIN c ON 1) FROM a;
--> [[1, 12], [2, 12], [3, 3]]
SELECT rank() OVER (ORDER BY x), (SELECT count(*) FROM b JOIN c ON a.y) FROM a;
--> [[1, 6], [2, 6], [3, 0]]
