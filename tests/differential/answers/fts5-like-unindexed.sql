CREATE VIRTUAL TABLE f USING fts5 (body, path UNINDEXED, tokenize = trigram)
INSERT INTO f VALUES ('first text', '/docs/one'), ('second text', '/mail/two')
SELECT rowid FROM f WHERE path LIKE '/docs/%'
--> [[1]]
SELECT rowid FROM f WHERE path GLOB '*mail*' AND body LIKE '%text%'
--> [[2]]
DELETE FROM f WHERE path LIKE '%two'
SELECT rowid FROM f
--> [[1]]
