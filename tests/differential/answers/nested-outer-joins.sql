CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
CREATE TABLE b (x INT, y INT);
INSERT INTO b VALUES (2, 5), (4, 6);
CREATE TABLE c (x INT, y INT);
INSERT INTO c VALUES (2, 0), (4, 1), (9, 9);
CREATE VIEW joined AS SELECT a.x FROM a LEFT JOIN b ON a.x = b.x;
CREATE VIEW small AS SELECT x, 'small' AS size FROM joined WHERE x < 3;
SELECT s.* FROM small s JOIN c ON 1 RIGHT JOIN (SELECT * FROM b) d ON d.x = 2 WHERE c.x = 9 ORDER BY 1;
--> [[1, "small"], [2, "small"]]
SELECT s.* FROM small s JOIN c ON 1 RIGHT JOIN b ON b.x = 2 WHERE c.x = 9 ORDER BY 1;
--> [[1, "small"], [2, "small"]]
DELETE FROM a WHERE x IN (SELECT s.x FROM small s JOIN (SELECT * FROM c) d ON 1 RIGHT JOIN b ON b.x = 2 WHERE d.x = 9);
SELECT x FROM a;
--> [[3]]
