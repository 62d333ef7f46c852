-- Fault: A number with a very large or very small exponent, such as `1.686971202408305e136`, may be read as a neighbour of the nearest double.
-- Way round: Bind the number as a parameter, or compare with a tolerance.
-- The division by a power of two is exact, and shows all 53 bits.
SELECT CAST(1.686971202408305e136 / n / n / n / n / n / n / n / n AS INTEGER) FROM (SELECT 1 << 50 AS n)
--> [[6532951039030034]]
--sqlite> [[6532951039030035]]
SELECT abs(1.686971202408305e136 / 1e136 - 1.686971202408305) < 1e-14
--> [[1]]
