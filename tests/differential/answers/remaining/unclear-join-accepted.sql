-- Fault: Some invalid joins are not refused: an outer join's `ON` that names a later table, and a `USING` column that two tables in parentheses have.
-- Way round: Move such a condition to `WHERE`, and name such a column with its table.
CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
SELECT count(*) FROM a LEFT JOIN a b ON b.x = c.x JOIN a c WHERE b.y > 0;
--> [[6]]
--sqlite> error: ON clause references tables to its right
SELECT count(x) FROM a FULL JOIN (a b JOIN a c ON 1) USING (x);
--> [[9]]
--sqlite> error: ambiguous column name: x
SELECT count(*) FROM a LEFT JOIN a b JOIN a c WHERE b.x = c.x AND b.y > 0;
--> [[6]]
SELECT count(b.x) FROM a FULL JOIN (a b JOIN a c ON 1) USING (x);
--> [[9]]
