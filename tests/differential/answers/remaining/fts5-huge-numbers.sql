-- Fault: FTS5 cuts the distance of `NEAR` and the column number of `highlight` to 32 bits.
-- Way round: Use numbers below 2,147,483,648.
CREATE VIRTUAL TABLE f USING fts5 (a)
INSERT INTO f VALUES ('ant bee cat')
SELECT rowid FROM f('NEAR(ant cat, 4294967296)')
--> []
--sqlite> [[1]]
SELECT highlight(f, 4294967296, '[', ']') FROM f('ant')
--> [["[ant] bee cat"]]
--sqlite> [[""]]
SELECT rowid FROM f('NEAR(ant cat, 1000000)')
--> [[1]]
