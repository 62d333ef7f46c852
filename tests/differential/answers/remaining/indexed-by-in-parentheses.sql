-- Fault: `INDEXED BY` and `NOT INDEXED` are ignored in `FROM (t INDEXED BY i) AS x`.
-- Way round: Leave out the parentheses.
CREATE TABLE a (x INT, y INT);
INSERT INTO a VALUES (1, 10), (2, 20), (3, NULL);
SELECT count(*) FROM (a INDEXED BY missing) AS t;
--> [[3]]
--sqlite> error: no such index: missing
SELECT count(*) FROM a AS t INDEXED BY missing;
--> error: no such index: missing
