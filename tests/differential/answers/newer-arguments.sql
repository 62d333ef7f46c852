SELECT date('2025-02-10', 'End of month')
--> error: are not supported
--sqlite> [["2025-02-28"]]
SELECT date('2025-02-12', 'weekday -1')
--> error: are not supported
--sqlite> [["2025-02-10"]]
SELECT printf('a %J b', 'x')
--> error: use json_quote
--sqlite> [["a \"x\" b"]]
SELECT format('%#q', 'a\b')
--> error: use json_quote or quote
--sqlite> [["a\\\\b"]]
SELECT date('2025-02-12', 'weekday 1'), date('2025-02-12', NULL), strftime('%j', '2025-02-12'), printf('%%j %s %q', '%j', 'a')
--> [["2025-02-17", null, "043", "%j %j a"]]
CREATE TABLE t (day)
INSERT INTO t VALUES ('2025-02-10')
CREATE INDEX due ON t (date(day, 'end of month'))
--> error: are not supported
--sqlite> []
ALTER TABLE t ADD last AS (date(day, 'end of month'))
--> error: are not supported
--sqlite> []
ALTER TABLE t ADD quoted AS (printf('%j', day))
--> error: use json_quote
--sqlite> []
ALTER TABLE t ADD escaped AS (format('%#q', day))
--> error: use json_quote or quote
--sqlite> []
ALTER TABLE t ADD nth AS (printf('day %s', strftime('%j', day)))
SELECT nth FROM t
--> [["day 041"]]
