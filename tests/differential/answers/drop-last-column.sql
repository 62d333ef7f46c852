CREATE TABLE t (a INT, /* first, second */ b INT)
INSERT INTO t VALUES (1, 2)
ALTER TABLE t DROP COLUMN b
SELECT sql FROM sqlite_schema WHERE name = 't'
--> [["CREATE TABLE t (a INT)"]]
CREATE TABLE u (a DECIMAL(5, 2) DEFAULT ',', /* x, y */ b, UNIQUE (a) /* z */)
ALTER TABLE u DROP COLUMN b
SELECT sql FROM sqlite_schema WHERE name = 'u'
--> [["CREATE TABLE u (a DECIMAL(5, 2) DEFAULT ',', UNIQUE (a) /* z */)"]]
