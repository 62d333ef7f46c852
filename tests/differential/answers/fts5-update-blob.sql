CREATE VIRTUAL TABLE f USING fts5 (a, b)
INSERT INTO f VALUES (CAST('green tea' AS BLOB), 'one'), (x'', 'two'), (12, 'three'), (1.5, 'four')
UPDATE f SET b = 'new'
UPDATE f SET rowid = rowid + 10
SELECT a FROM f
--> [[{"blob": "677265656e20746561"}], [{"blob": ""}], [12], [1.5]]
SELECT rowid FROM f('tea')
--> [[11]]
CREATE VIRTUAL TABLE g USING fts5 (a, b, tokenize = trigram)
INSERT INTO g VALUES (CAST('green' AS BLOB), 'one'), (x'', 'two')
UPDATE g SET b = 'new'
SELECT a FROM g
--> [[{"blob": "677265656e"}], [{"blob": ""}]]
PRAGMA integrity_check
--> [["ok"]]
