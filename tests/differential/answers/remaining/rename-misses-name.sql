-- Fault: `ALTER TABLE ... RENAME` is refused if a view has the old name in `x IN table`.
-- Way round: Write `x IN (SELECT * FROM table)` in the view.
CREATE TABLE b (x INT);
CREATE TABLE c (x INT);
CREATE VIEW member AS SELECT 1 IN b;
ALTER TABLE b RENAME TO b2;
--> error: error in view member after rename: no such table: main.b
--sqlite> []
CREATE VIEW spelled AS SELECT * FROM c WHERE 1 IN (SELECT * FROM c) ORDER BY c.x;
ALTER TABLE c RENAME x TO y;
ALTER TABLE c RENAME TO c2;
