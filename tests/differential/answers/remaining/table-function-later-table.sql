-- Fault: `LEFT JOIN json_each(t.x)` is refused if `t` comes later in `FROM`.
-- Way round: Put `t` before the function.
CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
SELECT count(*) FROM a LEFT JOIN json_each(t.x) ON 1 JOIN a t;
--> error: ON clause references tables to its right
--sqlite> [[9]]
SELECT count(*) FROM a JOIN a t LEFT JOIN json_each(t.x) ON 1;
--> [[9]]
