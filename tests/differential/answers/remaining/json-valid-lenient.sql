-- Fault: `json_valid` with flags accepts `\0` before a digit in JSON5, and numbers with a leading zero in JSONB.
-- Way round: Check text with `json_valid(x)`, and JSONB with `json_valid(json(x))`.
SELECT json_valid('"\01"', 2), json_valid(x'233031', 8)
--> [[1, 1]]
--sqlite> [[0, 0]]
SELECT json_valid('"\01"'), json_valid(json(x'233031'))
--> [[0, 0]]
