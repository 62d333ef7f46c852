-- Fault: If a query's only aggregate stands in `0 AND ...` or `... IN ()`, the query returns a row for each row that it reads.
-- Way round: Write `false` instead of `0`, and `IN (SELECT 1 WHERE false)` instead of `IN ()`.
CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
SELECT 0 AND sum(x) FROM a;
--> [[0], [0], [0]]
--sqlite> [[0]]
SELECT min(x) IN () FROM a;
--> [[0], [0], [0]]
--sqlite> [[0]]
SELECT false AND sum(x) FROM a;
--> [[0]]
SELECT min(x) IN (SELECT 1 WHERE false) FROM a;
--> [[0]]
