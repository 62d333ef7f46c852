-- Fault: `a IS (b NOT IN ())` is read as `a IS TRUE`, so it holds for every number but 0.
-- Way round: Write `a IS +(b NOT IN ())`.
SELECT 5 IS (2 NOT IN ());
--> [[1]]
--sqlite> [[0]]
SELECT 5 IS +(2 NOT IN ());
--> [[0]]
