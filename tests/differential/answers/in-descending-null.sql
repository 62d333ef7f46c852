CREATE TABLE kept (n INT)
CREATE INDEX downwards ON kept (n DESC)
INSERT INTO kept VALUES (1), (NULL), (3)
SELECT 1 IN kept, 2 IN kept, 2 NOT IN kept, NULL IN kept
--> [[1, null, null, null]]
CREATE TABLE items (n INT)
INSERT INTO items VALUES (1), (2)
DELETE FROM items WHERE n NOT IN kept
SELECT count(*) FROM items
--> [[2]]
DELETE FROM kept WHERE n IS NULL
SELECT 1 IN kept, 2 IN kept, NULL IN kept
--> [[1, 0, null]]
