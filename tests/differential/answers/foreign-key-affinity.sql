CREATE TABLE p (code TEXT PRIMARY KEY)
CREATE TABLE c (code INT REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE)
CREATE INDEX c_code ON c (code)
INSERT INTO p VALUES ('7'), ('07'), ('007'), ('x')
INSERT INTO c VALUES (7), ('x')
DELETE FROM p WHERE code = '07'
UPDATE p SET code = '8' WHERE code = '007'
SELECT * FROM c ORDER BY 1
--> [[7], ["x"]]
UPDATE p SET code = '9' WHERE code = '7'
DELETE FROM p WHERE code = 'x'
SELECT * FROM c
--> [[9]]
CREATE TABLE untyped (code REFERENCES p)
CREATE INDEX untyped_code ON untyped (code)
INSERT INTO untyped VALUES (8)
DELETE FROM p WHERE code = '8'
--> error: FOREIGN KEY constraint failed
CREATE TABLE follows (code REFERENCES p ON DELETE CASCADE)
INSERT INTO p VALUES ('0'), ('y'), ('1.5')
INSERT INTO follows VALUES (9), ('9'), (0), ('y'), (1.5)
DELETE FROM p WHERE code IN ('9', 'y', '1.5')
SELECT * FROM follows
--> [[0]]
CREATE TABLE numbers (n INT PRIMARY KEY)
CREATE TABLE texts (n TEXT REFERENCES numbers ON DELETE CASCADE, m REFERENCES numbers ON DELETE SET NULL)
INSERT INTO numbers VALUES (1), (2)
INSERT INTO texts VALUES ('01', NULL), ('2', '1')
DELETE FROM numbers WHERE n = 1
SELECT * FROM texts
--> [["2", null]]
CREATE TABLE loose (k PRIMARY KEY)
CREATE TABLE typed (n INT REFERENCES loose ON DELETE CASCADE, s TEXT REFERENCES loose ON DELETE CASCADE)
INSERT INTO loose VALUES (1), ('1'), (2), ('2')
INSERT INTO typed VALUES (1, '2')
DELETE FROM loose WHERE k IN ('1', 2)
SELECT * FROM typed
--> [[1, "2"]]
PRAGMA foreign_key_check
