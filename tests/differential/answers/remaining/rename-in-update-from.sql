-- Fault: `RENAME COLUMN` is refused if a trigger's `UPDATE ... FROM` names the column in an `ON` or in the argument of a table-valued function.
-- Way round: Drop the trigger first, and create it again afterwards.
CREATE TABLE t (n)
CREATE TABLE u (a, b)
CREATE TRIGGER g AFTER INSERT ON t BEGIN UPDATE t SET n = 1 FROM u JOIN u AS o ON u.a = o.b; END
ALTER TABLE u RENAME a TO x
--> error: error in trigger g after rename: no such column: u.a
--sqlite> []
DROP TRIGGER g
ALTER TABLE u RENAME b TO y
