CREATE TABLE checked (n, body, CHECK (body IS NOT NULL OR n))
INSERT INTO checked VALUES (1, printf('%.9000c', 'x'))
UPDATE checked SET n = 2
SELECT body = printf('%.9000c', 'x') FROM checked
--> [[1]]
UPDATE checked SET n = 0, body = NULL
--> error: CHECK constraint failed: body IS NOT NULL OR n
CREATE TABLE derived (n, body, weight AS (iif(body IS NULL, 0, n)))
INSERT INTO derived VALUES (1, printf('%.9000c', 'x'))
UPDATE derived SET n = 2
SELECT body = printf('%.9000c', 'x'), weight FROM derived
--> [[1, 2]]
