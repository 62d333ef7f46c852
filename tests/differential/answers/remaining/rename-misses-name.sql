-- Fault: `ALTER TABLE ... RENAME` is refused if a view has the old name in `x IN table`, or in the `ORDER BY` of a `SELECT *`.
-- Way round: Write `x IN (SELECT * FROM table)` and `ORDER BY table.column` in the view.
CREATE TABLE a (x INT);
CREATE TABLE b (x INT);
CREATE TABLE c (x INT);
CREATE VIEW sorted AS SELECT * FROM a ORDER BY x;
ALTER TABLE a RENAME x TO y;
--> error: error in view sorted after rename: no such column: x
--sqlite> []
CREATE VIEW member AS SELECT 1 IN b;
ALTER TABLE b RENAME TO b2;
--> error: error in view member after rename: no such table: main.b
--sqlite> []
CREATE VIEW spelled AS SELECT * FROM c WHERE 1 IN (SELECT * FROM c) ORDER BY c.x;
ALTER TABLE c RENAME x TO y;
ALTER TABLE c RENAME TO c2;
