-- Fault: `json` refuses a hexadecimal number above 64 bits as malformed.
-- Way round: Read it with `->>`.
SELECT json('0x10000000000000000')
--> error: malformed JSON
--sqlite> [["1.8446744073709552e+19"]]
SELECT '0x10000000000000000' ->> '$' < 2e19
--> [[1]]
