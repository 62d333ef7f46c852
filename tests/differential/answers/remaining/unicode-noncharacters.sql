-- Fault: `unicode`, `LIKE` and `GLOB` read the noncharacters U+FFFE and U+FFFF as U+FFFD.
-- Way round: Compare with `=` or `instr`.
SELECT unicode(char(65535)), char(65533) GLOB char(65534)
--> [[65533, 1]]
--sqlite> [[65535, 0]]
SELECT char(65533) = char(65534), instr(char(65533), char(65534))
--> [[0, 0]]
