CREATE TABLE cell (v, label TEXT);
INSERT INTO cell VALUES (3, '3'), (3.0, '3.0'), (0, '{}');
SELECT label FROM (SELECT +v AS v, label FROM cell LIMIT 9) WHERE v = 3 AND v / 2 = 1.5;
--> [["3.0"]]
SELECT label FROM (SELECT +v AS v, label FROM cell LIMIT 9) WHERE v = 3 AND v = label;
--> [["3"], ["3.0"]]
SELECT label FROM (SELECT +v AS v, label FROM cell LIMIT 9) WHERE v = 3 AND label = v;
--> [["3"], ["3.0"]]
SELECT v FROM cell WHERE label = json_object() AND json_array(label) = '["{}"]' AND json_array(json_object()) = '[{}]';
--> [[0]]
DELETE FROM cell WHERE label IN (SELECT label FROM (SELECT v + 0 AS v, label FROM cell LIMIT 9) WHERE v = 3 AND typeof(v) =
  'integer');
SELECT label FROM cell;
--> [["3.0"], ["{}"]]
