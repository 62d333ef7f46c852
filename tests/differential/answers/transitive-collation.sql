CREATE TABLE exact (s TEXT)
CREATE INDEX exact_s ON exact (s)
INSERT INTO exact VALUES ('elm')
CREATE TABLE loose (s TEXT COLLATE NOCASE)
CREATE INDEX loose_s ON loose (s COLLATE BINARY)
INSERT INTO loose VALUES ('elm'), ('ELM')
SELECT * FROM exact a CROSS JOIN loose b ON a.s = b.s WHERE b.s = 'Elm'
--> [["elm", "elm"]]
SELECT * FROM exact a CROSS JOIN exact b ON a.s = b.s WHERE b.s COLLATE NOCASE = 'Elm'
--> [["elm", "elm"]]
SELECT count(*) FROM loose a CROSS JOIN loose b ON a.s = b.s WHERE b.s COLLATE BINARY IN ('ELM', 'x')
--> [[2]]
SELECT a.s FROM loose a NOT INDEXED CROSS JOIN loose b ON a.s = b.s WHERE b.s COLLATE BINARY = 'ELM' ORDER BY a.s COLLATE BINARY
--> [["ELM"], ["elm"]]
DELETE FROM exact WHERE s NOT IN (SELECT a.s FROM exact a CROSS JOIN loose b ON a.s = b.s WHERE b.s = 'Elm')
SELECT s FROM exact
--> [["elm"]]
