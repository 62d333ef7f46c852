CREATE TABLE known (a INT, b INT)
INSERT INTO known VALUES (1, 2)
CREATE TABLE seen (a TEXT, b TEXT)
INSERT INTO seen VALUES ('1', NULL), ('3', NULL), ('1', '2')
SELECT a, (a, b) IN known FROM seen ORDER BY rowid
--> [["1", null], ["3", 0], ["1", 1]]
DELETE FROM seen WHERE (a, b) NOT IN known
SELECT * FROM seen ORDER BY rowid
--> [["1", null], ["1", "2"]]
