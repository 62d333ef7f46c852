CREATE VIRTUAL TABLE f USING fts5 (a, b, content = '', contentless_delete = 1)
CREATE VIRTUAL TABLE g USING fts5 (a, b)
INSERT INTO g VALUES ('a b', 'x'), ('c', ''), ('d e f', 'y z'), ('g', 'x'), ('h', 'i j')
INSERT INTO f (rowid, a, b) SELECT rowid, a, b FROM g
DELETE FROM f WHERE rowid IN (3, 9)
DELETE FROM g WHERE rowid IN (3, 9)
UPDATE f SET a = 'k l m', b = 'n' WHERE rowid = 4
UPDATE g SET a = 'k l m', b = 'n' WHERE rowid = 4
REPLACE INTO f (rowid, a, b) VALUES (5, 'o', 'p'), (6, 'q', 'r')
REPLACE INTO g (rowid, a, b) VALUES (5, 'o', 'p'), (6, 'q', 'r')
SELECT (SELECT rank FROM f('a')) = (SELECT rank FROM g('a'))
--> [[1]]
CREATE VIRTUAL TABLE n USING fts5 (a, b UNINDEXED, detail = none)
INSERT INTO n VALUES ('ant', 'ant')
SELECT highlight(n, 0, '[', ']'), highlight(n, 1, '[', ']'), highlight(n, 4294967296, '[', ']') FROM n('ant')
--> [["[ant]", "ant", ""]]
SELECT rowid FROM g('NEAR(k m, 4294967296)')
--> [[4]]
CREATE VIRTUAL TABLE t USING fts5 (a, b UNINDEXED, tokenize = trigram)
BEGIN
INSERT INTO t VALUES ('ant bee', char(0))
INSERT INTO t VALUES ('ant' || char(0) || 'bee', '')
--> error: cannot index a text with a NUL
--sqlite> []
SELECT count(*) = (SELECT count(*) FROM t) FROM t('bee')
--> [[1]]
COMMIT
