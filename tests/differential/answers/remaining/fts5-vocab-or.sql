-- Fault: A query of an `fts5vocab` table can miss rows if `OR` joins conditions on `term`.
-- Way round: Write `+term` in those conditions.
CREATE VIRTUAL TABLE f USING fts5 (a)
CREATE VIRTUAL TABLE words USING fts5vocab (f, row)
INSERT INTO f VALUES ('ant bee cat')
SELECT term FROM words WHERE term = 'ant' OR (term = 'cat' AND doc = 1) ORDER BY 1
--> [["ant"]]
--sqlite> [["ant"], ["cat"]]
SELECT term FROM words WHERE +term = 'ant' OR (+term = 'cat' AND doc = 1) ORDER BY 1
--> [["ant"], ["cat"]]
