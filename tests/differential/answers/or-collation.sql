CREATE TABLE towns (name TEXT)
CREATE INDEX by_name ON towns (name)
INSERT INTO towns VALUES ('Oslo'), ('bern'), ('rome')
CREATE TABLE asked (word TEXT COLLATE NOCASE)
INSERT INTO asked VALUES ('BERN')
SELECT name FROM towns WHERE name = 'oslo' COLLATE NOCASE OR name = 'bern' ORDER BY 1
--> [["Oslo"], ["bern"]]
SELECT name FROM towns WHERE name COLLATE NOCASE = 'oslo' OR name = 'BERN'
--> [["Oslo"]]
SELECT name FROM asked CROSS JOIN towns WHERE name = 'x' OR word = name
--> [["bern"]]
SELECT count(*) FROM asked CROSS JOIN towns WHERE name = 'x' OR name = word
--> [[0]]
SELECT name FROM asked CROSS JOIN towns INDEXED BY by_name WHERE name < +word OR +word = name
--> [["bern"]]
DELETE FROM towns WHERE name = 'OSLO' COLLATE NOCASE OR name = 'ROME' COLLATE NOCASE
SELECT name FROM towns
--> [["bern"]]
-- Whether GLOB matches a blob depends on how SQLite was built, but it must not depend on the plan.
INSERT INTO towns VALUES (CAST('berg' AS BLOB))
SELECT count(*) = (SELECT sum(name GLOB 'be*') FROM towns) FROM towns
  WHERE (name GLOB 'be*' AND length(name) > 0) OR (name GLOB 'be*' AND length(name) < 9)
--> [[1]]
