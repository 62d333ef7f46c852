CREATE TABLE part (id INT, name TEXT, parent INT);
INSERT INTO part VALUES (1, 'wheel', NULL), (2, 'hub', 1), (3, 'nut', 2), (4, 'spoke', 1);
SELECT group_concat(p.name ORDER BY c.name) FROM part c JOIN part p ON p.id = c.parent;
--> [["wheel,hub,wheel"]]
SELECT json_group_array(upper(p.name) ORDER BY upper(c.name) DESC) FROM part c JOIN part p ON p.id = c.parent;
--> [["[\"WHEEL\",\"HUB\",\"WHEEL\"]"]]
SELECT group_concat(DISTINCT p.name ORDER BY c.name) FROM part c JOIN part p ON p.id = c.parent;
--> [["wheel,hub"]]
SELECT group_concat(DISTINCT parent ORDER BY parent DESC) FROM part;
--> [["2,1"]]
