-- Fault: An R*Tree may round a box outwards by one step more than needed, and stores a wrong box if a coordinate is outside the range of its 32-bit type.
-- Way round: Keep coordinates in that range, and keep exact values in auxiliary columns.
CREATE VIRTUAL TABLE i USING rtree_i32 (id, lo, hi)
INSERT INTO i VALUES (1, 0, 4294967297)
SELECT hi FROM i
--> [[1]]
--sqlite> [[2147483647]]
CREATE VIRTUAL TABLE r USING rtree (id, lo, hi, +exact)
INSERT INTO r VALUES (1, 0, 0.7, 0.7), (2, 0, 1e-50, 1e-50)
SELECT hi > 0.7000001, hi > 0 FROM r
--> [[1, 1], [0, 0]]
--sqlite> [[0, 1], [0, 1]]
SELECT exact > 0.7000001, exact > 0 FROM r
--> [[0, 1], [0, 1]]
