CREATE VIRTUAL TABLE r USING rtree (id, lo, hi)
INSERT INTO r (rowid, lo, hi) VALUES (7, 0, 1e-50)
INSERT INTO r (lo, hi) VALUES (1e50, 1e51)
UPDATE r SET rowid = 3 WHERE id = 7
UPDATE r SET id = 9 WHERE id = 8
SELECT id, hi > 0, lo <= 1e50 FROM r ORDER BY id
--> [[3, 1, 1], [9, 1, 1]]
CREATE VIRTUAL TABLE i USING rtree_i32 (id, lo, hi)
INSERT INTO i VALUES (1, -2147483648, 2147483647)
INSERT INTO i VALUES (2, 0, 4294967297)
--> error: a coordinate of i does not fit in 32 bits
--sqlite> []
