CREATE VIRTUAL TABLE f USING fts5 (a, b)
INSERT INTO f VALUES ('red red', 'x'), ('x x', 'red')
INSERT INTO f (f, rank) VALUES ('rank', 'bm25(50.0, 1.0)')
SELECT rowid FROM f('red') ORDER BY rank
--> [[1], [2]]
INSERT INTO f (f) VALUES ('rebuild')
INSERT INTO f (f, rank) VALUES ('rank', 'bm25(1.0, 50.0)')
SELECT rowid FROM f('red') ORDER BY rank
--> [[2], [1]]
