CREATE TABLE t (id INTEGER PRIMARY KEY, doc TEXT, n INT AS (doc ->> 'n'), r REAL AS (doc ->> 'r'), s TEXT AS (doc ->> 's'), b BLOB AS (doc ->> 'b'), a ANY AS (doc ->> 'a'), note TEXT) STRICT
INSERT INTO t (doc) VALUES ('{"n": "7", "r": 2, "s": 3, "a": "4"}')
INSERT INTO t (doc) VALUES ('{"n": "many"}')
--> error: cannot store TEXT value in INT column t.n
INSERT INTO t (doc) VALUES ('{"n": 1.5}')
--> error: cannot store REAL value in INT column t.n
INSERT INTO t (doc) VALUES ('{"r": "pi"}')
--> error: cannot store TEXT value in REAL column t.r
INSERT INTO t (doc) VALUES ('{"b": 1}')
--> error: cannot store INT value in BLOB column t.b
UPDATE t SET doc = '{"n": "many"}'
--> error: cannot store TEXT value in INT column t.n
INSERT INTO t (id) VALUES (1) ON CONFLICT DO UPDATE SET doc = '{"n": "many"}'
--> error: cannot store TEXT value in INT column t.n
UPDATE t SET note = 'kept'
SELECT n, r, s, b, a, note FROM t
--> [[7, 2.0, "3", null, "4", "kept"]]
CREATE TABLE stored (s TEXT, n INT AS (s) STORED) STRICT
INSERT INTO stored VALUES ('12')
INSERT INTO stored VALUES ('twelve')
--> error: cannot store TEXT value in INT column stored.n
UPDATE stored SET s = 'twelve'
--> error: cannot store TEXT value in INT column stored.n
SELECT * FROM stored
--> [["12", 12]]
PRAGMA integrity_check
--> [["ok"]]
