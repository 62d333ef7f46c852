CREATE TABLE options (n INTEGER PRIMARY KEY, name TEXT)
INSERT INTO options (name) VALUES (NULL), ('a'), (NULL), (NULL), (''), ('b,'), (NULL)
SELECT json_group_object(name, n), json(jsonb_group_object(name, n)), json_group_object(name, n ORDER BY n DESC) FROM options
--> [["{\"a\":2,\"\":5,\"b,\":6}", "{\"a\":2,\"\":5,\"b,\":6}", "{\"b,\":6,\"\":5,\"a\":2}"]]
SELECT json_array(json_group_object(name, n)) FROM options WHERE name IS NULL
--> [["[{}]"]]
SELECT json_group_object(name, n) OVER w, json_group_array(name) OVER w FROM options WINDOW w AS (ORDER BY n ROWS 1 PRECEDING)
--> [["{}", "[null]"], ["{\"a\":2}", "[null,\"a\"]"], ["{\"a\":2}", "[\"a\",null]"], ["{}", "[null,null]"], ["{\"\":5}", "[null,\"\"]"], ["{\"\":5,\"b,\":6}", "[\"\",\"b,\"]"], ["{\"b,\":6}", "[\"b,\",null]"]]
SELECT json_group_object(upper(name), n) FILTER (WHERE n <> 5) OVER (ORDER BY n ROWS 2 PRECEDING) FROM options
--> [["{}"], ["{\"A\":2}"], ["{\"A\":2}"], ["{\"A\":2}"], ["{}"], ["{\"B,\":6}"], ["{\"B,\":6}"]]
SELECT json_group_object((SELECT name FROM options i WHERE i.n = o.n), n) OVER (ORDER BY n ROWS 1 PRECEDING) FROM options o
--> [["{}"], ["{\"a\":2}"], ["{\"a\":2}"], ["{}"], ["{\"\":5}"], ["{\"\":5,\"b,\":6}"], ["{\"b,\":6}"]]
SELECT jsonb_group_array(n), jsonb_group_object(name, n), json_array(json_group_array(n), json_group_object(name, n)) FROM options WHERE 0
--> [[{"blob": "0b"}, {"blob": "0c"}, "[[],{}]"]]
