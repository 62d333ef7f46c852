-- Fault: A `COLLATE` in a bound of `BETWEEN` does not reach a comparison of text that is computed from that `BETWEEN`.
-- Way round: Put a `COLLATE` on that comparison too.
SELECT iif('b' BETWEEN 'A' COLLATE NOCASE AND 'c', 'yes', 'no') = 'YES';
--> [[0]]
--sqlite> [[1]]
SELECT iif('b' BETWEEN 'A' COLLATE NOCASE AND 'c', 'yes', 'no') = 'YES' COLLATE NOCASE;
--> [[1]]
