-- Fault: A column of a numeric type stores `-0.0` without its sign.
-- Way round: Use a column without a type.
CREATE TABLE t (r REAL, untyped)
INSERT INTO t VALUES (-0.0, -0.0)
SELECT atan2(r, -1) < 0 FROM t
--> [[0]]
--sqlite> [[1]]
SELECT atan2(untyped, -1) < 0 FROM t
--> [[1]]
