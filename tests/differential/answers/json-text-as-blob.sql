CREATE TABLE files AS SELECT CAST(column1 AS BLOB) AS body FROM (VALUES ('[4,56]'), ('{"a":12}'), ('3.25'), ('[4,5]'))
SELECT json(body), json_valid(body), json_error_position(body), (SELECT count(*) FROM json_each(body)) FROM files
--> [["[4,56]", 1, 0, 2], ["{\"a\":12}", 1, 0, 1], ["3.25", 1, 0, 1], ["[4,5]", 1, 0, 2]]
SELECT jsonb_set('{}', '$.a', body) FROM files LIMIT 1
--> error: JSON cannot hold BLOB values
SELECT json_array(body) FROM files LIMIT 1
--> error: JSON cannot hold BLOB values
SELECT json(jsonb('[4,56]')), json(jsonb('456'))
--> [["[4,56]", "456"]]
