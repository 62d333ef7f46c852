-- Fault: `x IN ('a' COLLATE NOCASE)` with one constant compares by that collation, although a longer list compares by the collation of `x`.
-- Way round: Put the `COLLATE` on `x`.
-- An index, a generated column or a CHECK may hold this answer, so it cannot change.
SELECT 'k' IN ('K' COLLATE NOCASE), 'k' IN ('K' COLLATE NOCASE, 'm')
--> [[1, 0]]
--sqlite> [[0, 0]]
SELECT 'k' COLLATE NOCASE IN ('K'), 'k' COLLATE NOCASE IN ('K', 'm')
--> [[1, 1]]
