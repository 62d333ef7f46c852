CREATE TABLE t (k, a)
CREATE TABLE u (k, b)
CREATE TABLE other (k)
CREATE VIEW v AS SELECT count(*) FROM t NATURAL JOIN u
ALTER TABLE t RENAME k TO j
--> error: NATURAL JOIN
ALTER TABLE other RENAME k TO j
ALTER TABLE t RENAME a TO c
ALTER TABLE t RENAME c TO b
--> error: error in view v: renaming c may change which rows a NATURAL JOIN joins
--sqlite> []
DROP VIEW v
CREATE TRIGGER g AFTER INSERT ON other BEGIN SELECT count(*) FROM t NATURAL JOIN u; END
ALTER TABLE u RENAME k TO j
--> error: NATURAL JOIN
