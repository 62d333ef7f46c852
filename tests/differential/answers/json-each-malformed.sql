-- libSQL only
-- The array's element claims more bytes than there are.
SELECT type FROM json_each(x'2b5331') LIMIT 3
--> error: malformed JSON
SELECT type FROM json_tree(x'2b5331') LIMIT 3
--> error: malformed JSON
-- The object has a label without a value.
SELECT type FROM json_each(x'2c1761') LIMIT 3
--> error: malformed JSON
SELECT type FROM json_tree(jsonb('{"a":[],"b":{"c":null}}'))
--> [["object"], ["array"], ["object"], ["null"]]
SELECT count(*) FROM json_each(jsonb('{}'))
--> [[0]]
