CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
SELECT 0 AND sum(x) FROM a;
--> [[0]]
SELECT min(x) IN (), count(*) NOT IN () FROM a;
--> [[0, 1]]
SELECT (max(x) IN ()) AND 0 FROM a WHERE x > 5;
--> [[0]]
SELECT x IN (), 0 AND max(x, y), (SELECT count(*) FROM a) IN () FROM a WHERE x < 3;
--> [[0, 0, 0], [0, 0, 0]]
SELECT x FROM a GROUP BY x HAVING count(*) NOT IN ();
--> [[1], [2], [3]]
