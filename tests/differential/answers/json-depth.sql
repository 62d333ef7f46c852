-- libSQL only
CREATE TABLE paths AS SELECT '$' || replace(hex(zeroblob(1100)), '00', column1) AS path, column2 AS empty FROM (VALUES ('.a', '{}'), ('[0]', '[]'))
SELECT length(json_set(empty, path, 1)), jsonb_set(empty, path, 1) ->> path FROM paths
--> [[6601, 1], [2201, 1]]
SELECT length(jsonb_set(empty, path || substr(path, 2), 1)) FROM paths
--> error: malformed JSON
CREATE TABLE deep AS SELECT empty, path || substr(path, 2) AS path, jsonb_set(empty, path, jsonb_set(empty, path, 1)) AS doc FROM paths
SELECT length(json(doc)) FROM deep WHERE empty = '{}'
--> error: malformed JSON
SELECT length(json(doc)) FROM deep WHERE empty = '[]'
--> error: malformed JSON
SELECT doc ->> path FROM deep WHERE empty = '{}'
--> error: malformed JSON
SELECT doc ->> path FROM deep WHERE empty = '[]'
--> error: malformed JSON
SELECT length(json_pretty(doc, '')) FROM deep
--> error: malformed JSON
SELECT length(jsonb_patch('{}', doc)) FROM deep
--> error: malformed JSON
SELECT length(jsonb_patch(doc, doc)) FROM deep
--> error: malformed JSON
-- Width is not depth.
SELECT length(json('[' || replace(hex(zeroblob(3000)), '00', '[],{},') || '1]'))
--> [[18003]]
