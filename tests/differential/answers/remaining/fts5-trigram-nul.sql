-- Fault: FTS5's trigram tokenizer ignores what follows a NUL character.
-- Way round: Store a space in place of the NUL.
CREATE VIRTUAL TABLE f USING fts5 (a, tokenize = trigram)
INSERT INTO f VALUES ('ant' || char(0) || 'bee'), ('ant bee')
SELECT rowid FROM f('bee')
--> [[2]]
--sqlite> [[1], [2]]
