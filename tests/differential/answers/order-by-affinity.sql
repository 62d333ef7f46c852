CREATE TABLE t (code TEXT)
INSERT INTO t VALUES ('7'), ('007'), ('7.0'), ('7')
CREATE TABLE u (n INTEGER PRIMARY KEY)
INSERT INTO u VALUES (7)
SELECT code FROM t WHERE code = CAST(7 AS INT) ORDER BY code
--> [["007"], ["7"], ["7"], ["7.0"]]
SELECT n, code, count(*) FROM u CROSS JOIN t ON code = n GROUP BY n, code
--> [[7, "007", 1], [7, "7", 2], [7, "7.0", 1]]
SELECT count(*) FROM (SELECT DISTINCT code FROM t WHERE code = (SELECT n FROM u))
--> [[3]]
SELECT code FROM t WHERE code = 7 ORDER BY code
--> [["7"], ["7"]]
