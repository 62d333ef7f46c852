-- Fault: An R*Tree may round a box outwards by one step more than needed.
-- Way round: Keep exact values in auxiliary columns.
CREATE VIRTUAL TABLE r USING rtree (id, lo, hi, +exact)
INSERT INTO r VALUES (1, 0, 0.7, 0.7)
SELECT hi > 0.7000001, exact > 0.7000001 FROM r
--> [[1, 0]]
--sqlite> [[0, 0]]
