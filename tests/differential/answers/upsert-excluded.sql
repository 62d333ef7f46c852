CREATE TABLE t (id INTEGER PRIMARY KEY, n INT, name TEXT COLLATE NOCASE, out)
INSERT INTO t VALUES (1, 20, 'eve', NULL)
INSERT INTO t VALUES (1, '3', 4, NULL) ON CONFLICT (id) DO UPDATE SET n = max(n, excluded.n), out = typeof(excluded.name) RETURNING n, out
--> [[20, "text"]]
INSERT INTO t VALUES (1, 3, 'EVE', NULL) ON CONFLICT DO UPDATE SET out = json_array(excluded.name = 'eve', excluded.n = '3', excluded.id = '1', excluded.name IN ('eve', 'x'), excluded.n BETWEEN '1' AND '4', excluded.name = 'eve' COLLATE BINARY) RETURNING out
--> [["[1,1,1,1,1,0]"]]
INSERT INTO t VALUES (1, 3, 'EVE', NULL) ON CONFLICT DO UPDATE SET n = 0 WHERE excluded.name <> 'eve' RETURNING n
INSERT INTO t VALUES (1, 3, 'EVE', NULL) ON CONFLICT DO UPDATE SET out = (SELECT count(*) FROM json_each('["eve", "Eve", "x"]') WHERE excluded.name = value) RETURNING out
--> [[2]]
CREATE TABLE u (id INTEGER PRIMARY KEY, code INT UNIQUE, n INT)
INSERT INTO u VALUES (1, 5, 0)
INSERT INTO u VALUES (2, '5', '1') ON CONFLICT (code) DO UPDATE SET n = 7 ON CONFLICT (id) DO UPDATE SET n = 8
SELECT * FROM u
--> [[1, 5, 7]]
CREATE TABLE g (k INT PRIMARY KEY, twice AS (k * 2), price REAL, n INT, out)
INSERT INTO g VALUES (1, 1, 1, NULL)
INSERT INTO g VALUES (1, 3, 5, NULL) ON CONFLICT DO UPDATE SET out = json_array(excluded.price / 2, excluded.n / 2, excluded.twice) RETURNING out
--> [["[1.5,2,2]"]]
