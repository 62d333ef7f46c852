CREATE TABLE a (v);
INSERT INTO a VALUES (printf('%.20000c', 'x'));
DELETE FROM a;
INSERT INTO a VALUES (printf('%.4100c', 'y')), (printf('%.8673c', 'y')), (printf('%.12000c', 'y'));
SELECT length(v), ltrim(v, 'y') FROM a;
--> [[4100, ""], [8673, ""], [12000, ""]]
PRAGMA integrity_check;
--> [["ok"]]
