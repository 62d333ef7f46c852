-- The engine's tests cover indexes and generated columns.
CREATE TABLE t (r REAL, x TEXT)
INSERT INTO t VALUES ('1.8446744073709551e19', '18446744073709551000')
SELECT r < 2e19, CAST(x AS REAL) < 2e19, x + 0 < 2e19, x ->> '$' < 2e19, r = 1.8446744073709551e19, r = 18446744073709551616.0 FROM t
--> [[1, 1, 1, 1, 1, 1]]
