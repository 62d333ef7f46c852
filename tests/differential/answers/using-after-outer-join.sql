CREATE TABLE owner (id INTEGER PRIMARY KEY, code INT NOT NULL);
CREATE TABLE shop (name TEXT);
CREATE TABLE pet (id INT UNIQUE, code INT UNIQUE, kind TEXT);
INSERT INTO shop VALUES ('north');
INSERT INTO pet VALUES (NULL, NULL, 'stray');
SELECT name, kind FROM shop LEFT JOIN owner ON 1 LEFT JOIN pet USING (id);
--> [["north", null]]
SELECT name, kind FROM shop LEFT JOIN owner ON 1 LEFT JOIN pet USING (code);
--> [["north", null]]
DELETE FROM shop WHERE name IN (SELECT name FROM owner RIGHT JOIN shop ON 1 JOIN pet USING (id));
SELECT * FROM shop;
--> [["north"]]
