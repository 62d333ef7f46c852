-- Fault: The `ORDER BY` and `GROUP BY` of a subquery cannot name a column of the outer query, and fail with `no such column`.
-- Way round: Select the term under a name in a further subquery, and sort or group by that name.
CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
SELECT (SELECT x FROM a other ORDER BY abs(other.x - a.x) DESC, x) FROM a;
--> error: no such column: a.x
--sqlite> [[3], [1], [1]]
SELECT (SELECT x FROM (SELECT x, abs(other.x - a.x) AS gap FROM a other) ORDER BY gap DESC, x) FROM a;
--> [[3], [1], [1]]
