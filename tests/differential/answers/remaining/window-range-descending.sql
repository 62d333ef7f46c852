-- Fault: A descending `RANGE` frame with an offset such as `0.1` rounds its edge differently from an ascending one.
-- Way round: Sort ascending and swap `PRECEDING` and `FOLLOWING`, or use whole numbers.
SELECT count(*) OVER (ORDER BY column1 DESC RANGE 0.1 PRECEDING) FROM (VALUES (0.3), (0.4)) ORDER BY column1;
--> [[1], [1]]
--sqlite> [[2], [1]]
SELECT count(*) OVER (ORDER BY column1 RANGE BETWEEN CURRENT ROW AND 0.1 FOLLOWING) FROM (VALUES (0.3), (0.4)) ORDER BY column1;
--> [[2], [1]]
