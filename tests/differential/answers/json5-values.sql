SELECT json('["a\vb"]'), unicode(json('"\v"') ->> '$')
--> [["[\"a\\u000bb\"]", 11]]
SELECT '0x8000000000000000' ->> '$' > 9e18, '-0xffffffffffffffff' ->> '$' < -1e19, '0x100000000000000000' ->> '$' > 2e20, typeof('-0x8000000000000000' ->> '$'), '-0x1f' ->> '$'
--> [[1, 1, 1, "integer", -31]]
SELECT json_valid(json_set('{a:1}', '$.b', hex(zeroblob(100)))), json_valid('{a:1}')
--> [[1, 0]]
SELECT hex(('"a\' || char(10) || '"') ->> '$'), hex('"a\0"' ->> '$'), json('0xffffffffffffffff') + 0 < 2e19
--> [["61", "6100", 1]]
CREATE TABLE t (j, v AS (j ->> '$') STORED)
INSERT INTO t VALUES ('"a\' || char(10) || '"')
--> error: ends in a line continuation
--sqlite> []
