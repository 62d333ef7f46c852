-- Fault: In JSON5, a line continuation at the end of a string is extracted as a NUL character, and `json` writes a hexadecimal number above 64 bits as infinity.
-- Way round: Pass such a string through `json` first, and read such a number with `->>`.
SELECT hex(('"a\' || char(10) || '"') ->> '$'), json('0x10000000000000000')
--> [["6100", "9.0e999"]]
--sqlite> [["61", "1.8446744073709552e+19"]]
SELECT hex(json('"a\' || char(10) || '"') ->> '$'), '0x10000000000000000' ->> '$' < 2e19
--> [["61", 1]]
