-- Fault: An R*Tree ignores a value that an `INSERT` or `UPDATE` gives to `rowid`.
-- Way round: Use the name of the table's first column.
CREATE VIRTUAL TABLE r USING rtree (id, lo, hi)
INSERT INTO r (rowid, lo, hi) VALUES (7, 0, 1)
SELECT id FROM r
--> [[1]]
--sqlite> [[7]]
UPDATE r SET id = 9
SELECT id FROM r
--> [[9]]
