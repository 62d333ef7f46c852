-- Fault: FTS5's trigram tokenizer refuses a new text with a NUL character, and a `rebuild` ignores what follows one.
-- Way round: Store a space in place of the NUL.
CREATE TABLE t (a)
CREATE VIRTUAL TABLE f USING fts5 (a, content = t, tokenize = trigram)
INSERT INTO t VALUES ('ant' || char(0) || 'bee'), ('ant bee')
INSERT INTO f (f) VALUES ('rebuild')
SELECT rowid FROM f('bee')
--> [[2]]
--sqlite> [[1], [2]]
