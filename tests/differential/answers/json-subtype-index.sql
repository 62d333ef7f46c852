CREATE TABLE t (k INT, j TEXT)
CREATE INDEX by_first ON t (k, json_extract(j, '$[0]'))
INSERT INTO t VALUES (1, '[[5]]'), (2, '["[6]"]')
SELECT json_group_array(json_extract(j, '$[0]')) FROM t GROUP BY k
--> [["[[5]]"], ["[\"[6]\"]"]]
SELECT json_group_object(k, json_extract(j, '$[0]')) FROM t WHERE k > 0 GROUP BY -k ORDER BY 1
--> [["{\"1\":[5]}"], ["{\"2\":\"[6]\"}"]]
SELECT json_array(CASE WHEN k THEN json_extract(j, '$[0]') END, +json_extract(j, '$[0]')) FROM t WHERE k = 1
--> [["[[5],[5]]"]]
SELECT json_extract(j, '$[0]') AS head FROM t WHERE k = 1 AND json_array(head) = '[[5]]'
--> [["[5]"]]
SELECT max(json_extract(j, '$[0]')), json_array(max(json_extract(j, '$[0]'))) FROM t GROUP BY k
--> [["[5]", "[[5]]"], ["[6]", "[\"[6]\"]"]]
-- JSON stays JSON through a subquery, as it does without an index. The current SQLite makes it text.
SELECT json_array((SELECT json_extract(j, '$[0]') FROM t WHERE k = 1))
--> [["[[5]]"]]
--sqlite> [["[\"[5]\"]"]]
CREATE INDEX by_case ON t (k, CASE WHEN k THEN json(j) END)
UPDATE t INDEXED BY by_case SET j = json_array(CASE WHEN k THEN json(j) END) WHERE k = 1 RETURNING j
--> [["[[[5]]]"]]
