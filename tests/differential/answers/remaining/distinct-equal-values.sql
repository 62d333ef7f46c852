-- Fault: An outer `WHERE` can change which of two equal values a `DISTINCT` or `UNION` keeps, such as 1 and 1.0, or 'a' and 'A' under `NOCASE`.
-- Way round: Put the subquery in `WITH ... AS MATERIALIZED`.
CREATE TABLE cell (v, w TEXT COLLATE NOCASE);
INSERT INTO cell VALUES (1, 'a'), (1.0, 'A');
SELECT count(*) FROM (SELECT DISTINCT v FROM cell) WHERE typeof(v) = 'real';
--> [[1]]
--sqlite> [[0]]
SELECT count(*) FROM (SELECT DISTINCT w FROM cell) WHERE w GLOB 'A';
--> [[1]]
--sqlite> [[0]]
WITH m AS MATERIALIZED (SELECT DISTINCT w FROM cell) SELECT count(*) FROM m WHERE w GLOB 'A';
--> [[0]]
