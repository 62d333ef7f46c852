-- Fault: `ORDER BY x AND 0` and `GROUP BY x AND 0` are refused as a column number that is out of range.
-- Way round: Write `false` instead of `0`.
CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
SELECT x FROM a ORDER BY y AND 0, x;
--> error: 1st ORDER BY term out of range - should be between 1 and 1
--sqlite> [[1], [2], [3]]
SELECT count(*) FROM a GROUP BY y AND 0;
--> error: 1st GROUP BY term out of range - should be between 1 and 1
--sqlite> [[3]]
SELECT x FROM a ORDER BY y AND false, x;
--> [[1], [2], [3]]
