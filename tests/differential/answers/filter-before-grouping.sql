CREATE TABLE cell (v, whole INT, fraction REAL);
CREATE INDEX by_whole ON cell (whole) WHERE whole % 2 = 1;
CREATE INDEX by_v ON cell (v) WHERE v > 0;
INSERT INTO cell VALUES (3, 3, 3), (3.0, 5, 3);
SELECT count(*) FROM cell GROUP BY v HAVING v / 2 = 1;
--> [[2]]
SELECT n FROM (SELECT v + 1 AS k, count(*) AS n FROM cell GROUP BY 1) WHERE k = CAST(4 AS TEXT);
--> [[2]]
SELECT n FROM (SELECT v, count(*) OVER (PARTITION BY v) AS n FROM cell) WHERE typeof(v) = 'real';
--> [[2]]
SELECT * FROM (SELECT whole FROM cell INTERSECT SELECT fraction FROM cell) WHERE whole / 2 = 1;
--> [[3]]
-- These partial indexes can be used only if the condition still moves.
SELECT count(*) FROM cell INDEXED BY by_v GROUP BY v HAVING v > 0;
--> [[2]]
SELECT whole FROM cell INDEXED BY by_whole GROUP BY whole HAVING whole % 2 = 1;
--> [[3], [5]]
--sqlite> error: no query solution
DELETE FROM cell WHERE whole IN (SELECT * FROM (SELECT whole FROM cell EXCEPT SELECT fraction FROM cell) WHERE typeof(whole) =
  'integer');
SELECT whole FROM cell;
--> [[3]]
CREATE TABLE mixed (v, whole INT);
INSERT INTO mixed VALUES (3, 3), (3.0, NULL);
SELECT count(*) FROM mixed GROUP BY v HAVING v LIKE '_';
--> [[2]]
SELECT count(*) FROM mixed GROUP BY coalesce(whole, 3.0) HAVING coalesce(whole, 3.0) / 2 = 1;
--> [[2]]
