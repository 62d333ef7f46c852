SELECT round(0.49999999999999994), round(-0.49999999999999994), round(0.5), round(-0.5), round(2.5)
--> [[0.0, 0.0, 1.0, -1.0, 3.0]]
SELECT round(1.25, 4294967296), round(1.25, -4294967295), round(1.25, 1)
--> [[1.25, 1.0, 1.3]]
-- atan2 shows the sign of a zero.
SELECT atan2(round(-0.001, 2), -1) > 0, atan2(abs(-0.0), -1) > 0, round(-0.006, 2), abs(-1.5)
--> [[1, 1, -0.01, 1.5]]
