CREATE TABLE docs AS SELECT '{"id":1,"list":[4,[5,6],7],"x.y":{"k":0,"q\"":8}}' AS doc
SELECT key, path, fullkey FROM docs, json_tree(doc, '$.list[1]')
--> [[1, "$.list", "$.list[1]"], [0, "$.list[1]", "$.list[1][0]"], [1, "$.list[1]", "$.list[1][1]"]]
SELECT key, path FROM docs, json_tree(doc, '$.list[#-1]')
--> [[2, "$.list"]]
SELECT key, path FROM docs, json_tree(doc, '$."x.y"."q\""')
--> [["q\"", "$.\"x.y\""]]
SELECT key, path FROM docs, json_each(doc, '$.list[2]')
--> [[null, "$.list[2]"]]
SELECT fullkey, json ->> fullkey FROM json_each(jsonb_set('{''a"'':1,"b\"":2,"c\\":3}', '$.d"', 4, '$.e\f', 5))
--> [["$.\"a\\\"\"", 1], ["$.\"b\\\"\"", 2], ["$.\"c\\\\\"", 3], ["$.\"d\\\"\"", 4], ["$.\"e\\\\f\"", 5]]
SELECT min(root), max(root) FROM (VALUES ('$.a'), ('$.c'), ('$.b')), json_each('{"a":1,"b":2,"c":3}', column1)
--> [["$.a", "$.c"]]
