-- Fault: `RENAME COLUMN` overlooks all but the first `ON CONFLICT` clause of an `INSERT` in a trigger, which then fails.
-- Way round: Create the trigger again with the new name.
CREATE TABLE t (n)
CREATE TABLE u (a UNIQUE, b UNIQUE)
CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO u VALUES (1, 2) ON CONFLICT (a) DO NOTHING ON CONFLICT (b) DO NOTHING; END
ALTER TABLE u RENAME b TO c
INSERT INTO t VALUES (1)
--> error: no such column: b
--sqlite> []
DROP TRIGGER g
CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO u VALUES (1, 2) ON CONFLICT (a) DO NOTHING ON CONFLICT (c) DO NOTHING; END
INSERT INTO t VALUES (1)
