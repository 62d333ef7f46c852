-- Fault: `RENAME COLUMN` is not refused if a view's `NATURAL JOIN` depends on the name, so the view then joins other rows.
-- Way round: Rename the column in both tables, or join with `ON`.
CREATE TABLE t (k)
CREATE TABLE u (k)
INSERT INTO t VALUES (1)
INSERT INTO u VALUES (2)
CREATE VIEW v AS SELECT count(*) FROM t NATURAL JOIN u
CREATE VIEW w AS SELECT count(*) FROM t JOIN u ON t.k = u.k
ALTER TABLE t RENAME k TO j
--> []
--sqlite> error: cannot rename k because it participates in a NATURAL JOIN in VIEW v
SELECT * FROM v
--> [[1]]
--sqlite> [[0]]
SELECT * FROM w
--> [[0]]
