CREATE TABLE staff (name TEXT COLLATE NOCASE PRIMARY KEY, boss TEXT REFERENCES staff)
INSERT INTO staff VALUES ('Kim', 'KIM')
INSERT INTO staff VALUES ('Lee', 'Lea')
--> error: FOREIGN KEY constraint failed
UPDATE staff SET name = 'Max', boss = 'max'
DELETE FROM staff
CREATE TABLE codes (code TEXT PRIMARY KEY, up INT REFERENCES codes)
INSERT INTO codes VALUES ('5', 5)
INSERT INTO codes VALUES ('06', 6)
--> error: FOREIGN KEY constraint failed
CREATE TABLE tree (id INTEGER PRIMARY KEY, k UNIQUE, up REFERENCES tree (k))
CREATE INDEX tree_up ON tree (up)
INSERT INTO tree VALUES (1, 'a', 'a'), (2, 'b', NULL)
UPDATE tree SET k = 'c' WHERE id = 1
--> error: FOREIGN KEY constraint failed
UPDATE tree SET k = k
UPDATE tree SET k = 'd' WHERE id = 2
CREATE TABLE loop (k UNIQUE, up REFERENCES loop (k))
INSERT INTO loop VALUES (1, 1), (2, 1), (3, 3)
UPDATE loop SET k = k
UPDATE loop SET k = 4 WHERE k = 3
--> error: FOREIGN KEY constraint failed
UPDATE loop SET k = 4 WHERE k = 1
--> error: FOREIGN KEY constraint failed
PRAGMA foreign_key_check
UPDATE loop SET up = NULL WHERE k = 1
UPDATE loop SET k = iif(k = 1, 9, k) WHERE k <> 2
--> error: FOREIGN KEY constraint failed
SELECT * FROM loop
--> [[1, null], [2, 1], [3, 3]]
