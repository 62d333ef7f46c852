-- Fault: A query with a window function is refused if one of its own aggregates stands in a subquery, as in `(SELECT sum(t.x))`.
-- Way round: Compute the aggregate in a subquery in `FROM`.
CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
SELECT (SELECT max(a.y)), rank() OVER (ORDER BY x) FROM a GROUP BY x;
--> error: misuse of aggregate: max()
--sqlite> [[10, 1], [20, 2], [null, 3]]
SELECT (SELECT top), rank() OVER (ORDER BY x) FROM (SELECT x, max(y) AS top FROM a GROUP BY x);
--> [[10, 1], [20, 2], [null, 3]]
