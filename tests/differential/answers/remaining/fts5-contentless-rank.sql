-- Fault: With `contentless_delete=1`, FTS5's `bm25` still counts deleted rows in the size of the table.
-- Way round: Use a table with content if the exact scores matter.
CREATE VIRTUAL TABLE f USING fts5 (a, content = '', contentless_delete = 1)
CREATE VIRTUAL TABLE g USING fts5 (a)
INSERT INTO g VALUES ('a b'), ('c'), ('d e f'), ('g')
INSERT INTO f (rowid, a) SELECT rowid, a FROM g
DELETE FROM f WHERE rowid = 3
DELETE FROM g WHERE rowid = 3
SELECT round(rank, 2) FROM f('a')
--> [[-0.8]]
--sqlite> [[-0.42]]
SELECT round(rank, 2) FROM g('a')
--> [[-0.42]]
