-- Fault: With `detail=none`, FTS5's `highlight` also marks words in an `UNINDEXED` column.
-- Way round: Select that column without `highlight`.
CREATE VIRTUAL TABLE f USING fts5 (a, b UNINDEXED, detail = none)
INSERT INTO f VALUES ('ant', 'ant')
SELECT highlight(f, 1, '[', ']') FROM f('ant')
--> [["[ant]"]]
--sqlite> [["ant"]]
SELECT b FROM f('ant')
--> [["ant"]]
