-- Joins, window functions, JSON and dates.
CREATE TABLE t (id INTEGER PRIMARY KEY, grp TEXT, x REAL, doc)
INSERT INTO t VALUES (1, 'a', 0.1, '{"tags":["x","y"],"n":1}'), (2, 'a', 0.2, jsonb('{"tags":[],"n":2.5}')), (3, 'b', NULL, '{n:0x10}'), (4, NULL, 1e-7, 'null'), (5, 'b', 1e21, NULL)
SELECT a.id, b.id FROM t AS a FULL JOIN t AS b ON a.id = b.id + 3
SELECT a.id AS l, b.id AS r FROM t AS a RIGHT JOIN t AS b USING (grp) ORDER BY 1 NULLS LAST, 2 DESC
SELECT grp, group_concat(id ORDER BY id DESC), string_agg(x, '/'), sum(x) FILTER (WHERE id > 1) FROM t GROUP BY grp
SELECT id, sum(x) OVER w AS s, ntile(2) OVER w AS n, cume_dist() OVER w AS c, lead(x, 1, 0) OVER w AS l FROM t WINDOW w AS (PARTITION BY grp ORDER BY id)
SELECT id, count(*) OVER (ORDER BY grp GROUPS BETWEEN 1 PRECEDING AND CURRENT ROW EXCLUDE TIES) AS g, avg(id) OVER (ORDER BY x RANGE 0.15 PRECEDING) AS r FROM t
WITH RECURSIVE fib (a, b) AS MATERIALIZED (VALUES (0, 1) UNION ALL SELECT b, a + b FROM fib LIMIT 90) SELECT a FROM fib
VALUES (1, 'one'), (2.0, x'02')
SELECT id FROM t WHERE (grp, id) > ('a', 1) AND x IS DISTINCT FROM 0.2
SELECT * FROM t WHERE 0
SELECT t.id, e.key, e.value FROM t, json_each(t.doc, '$.tags') AS e
SELECT fullkey, type, atom FROM json_tree('{"a":[1,{"b":null}],"c":"\u00e4"}')
SELECT doc -> '$.n' AS a, doc ->> 'n' AS b, json_valid(doc, 6) AS c FROM t
SELECT json_group_object(id, json(doc)) FROM t
UPDATE t SET doc = json_patch(doc, '{"n":null,"m":[1]}') WHERE id < 3 RETURNING doc
CREATE INDEX by_json ON t (doc ->> 'n')
SELECT json('{broken')
SELECT date('2024-01-31', '+1 month', 'floor'), timediff('2025-01-01', '2024-02-29'), unixepoch('2024-01-01 00:00:00.5', 'subsec'), strftime('%G-%V %f', 1e9, 'unixepoch')
SELECT 9223372036854775807 + 1, -9223372036854775808, 0x7f, 1_000, 5e-324, 1.0 / 3 || '', 1 / 0
SELECT abs(-9223372036854775808)
SELECT sum(9223372036854775807) FROM t
SELECT concat_ws(',', 'a', '', NULL, 1.5, x'41'), concat_ws(NULL, 'a'), 'a%' LIKE 'A\%' ESCAPE '\'
SELECT CAST(x'c328' AS TEXT)
SELECT 1 AS same, 2 AS same, 3 AS "0", 4 AS __proto__
SELECT nothing_like_it FROM t
