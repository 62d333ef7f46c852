CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
CREATE TABLE b (x INT, y INT);
INSERT INTO b VALUES (2, 5), (4, 6);
CREATE TABLE c (x INT, y INT);
INSERT INTO c VALUES (2, 0), (4, 1), (9, 9);
CREATE TABLE exact (w TEXT);
INSERT INTO exact VALUES ('fig'), ('FIG'), ('fig'), ('Elm');
CREATE TABLE loose (w TEXT COLLATE NOCASE);
INSERT INTO loose VALUES ('elm'), ('fig');
SELECT x FROM a FULL JOIN b USING (x) WHERE x IN ('1', '4') ORDER BY x;
--> [[1], [4]]
SELECT x FROM (SELECT x FROM a FULL JOIN b USING (x) FULL JOIN c USING (x)) WHERE x = '9';
--> [[9]]
SELECT x FROM a FULL JOIN b USING (x) GROUP BY x HAVING x = '2' OR count(*) > 9;
--> [[2]]
SELECT w FROM loose NATURAL FULL JOIN exact WHERE w = 'ELM';
--> [["elm"]]
SELECT count(*) FROM loose LEFT JOIN loose again USING (w) JOIN exact USING (w) FULL JOIN b ON 1;
--> [[8]]
SELECT count(*) FROM a FULL JOIN b USING (x) WHERE coalesce(a.x, b.x) = '2';
--> [[0]]
SELECT x FROM (SELECT x FROM (SELECT CAST(0.5 AS REAL) x) FULL JOIN b USING (x) LIMIT 9) ORDER BY x;
--> [[0.5], [2], [4]]
DELETE FROM c WHERE x NOT IN (SELECT x FROM a FULL JOIN b USING (x) WHERE x > '2');
SELECT x FROM c;
--> [[4]]
-- A node's authorizer hides the path of the database's file.
SELECT count(*) FROM pragma_database_list FULL JOIN (SELECT '' AS file) USING (file) WHERE file <> '';
--> [[0]]
