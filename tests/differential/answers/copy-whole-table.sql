CREATE TABLE anything (v ANY) STRICT
CREATE TABLE blobs (v BLOB) STRICT
INSERT INTO anything VALUES (x'01'), ('text')
INSERT INTO blobs SELECT * FROM anything
--> error: cannot store TEXT value in BLOB column blobs.v
DELETE FROM anything WHERE v = 'text'
INSERT INTO blobs SELECT * FROM anything
SELECT * FROM blobs
--> [[{"blob": "01"}]]
CREATE TABLE one (x, CHECK (rowid = x))
CREATE TABLE two (x, CHECK (rowid = x))
INSERT INTO one VALUES (1)
INSERT INTO two SELECT * FROM one
INSERT INTO two SELECT * FROM one
--> error: CHECK constraint failed: rowid = x
INSERT INTO two SELECT * FROM one INDEXED BY missing
--> error: no such index: missing
-- The entries of an index end with the primary key, which differs between these tables.
CREATE TABLE by_a (a NOT NULL, b NOT NULL, c, PRIMARY KEY (a DESC), UNIQUE (c)) WITHOUT ROWID
CREATE TABLE by_b (a NOT NULL, b NOT NULL, c, PRIMARY KEY (a DESC)) WITHOUT ROWID
CREATE UNIQUE INDEX by_b_c ON by_b (c)
INSERT INTO by_a VALUES (1, 9, NULL), (2, 8, NULL), (3, 7, NULL)
INSERT INTO by_b SELECT * FROM by_a
CREATE TABLE key_a (a NOT NULL, b NOT NULL, c NOT NULL, PRIMARY KEY (a, b), UNIQUE (c, b), UNIQUE (b, a)) WITHOUT ROWID
CREATE TABLE key_c (a NOT NULL, b NOT NULL, c NOT NULL, PRIMARY KEY (c, b)) WITHOUT ROWID
CREATE INDEX key_a_b ON key_a (b)
CREATE INDEX key_c_b ON key_c (b)
INSERT INTO key_a VALUES (1, 2, 3)
INSERT INTO key_c SELECT * FROM key_a
SELECT c FROM key_c WHERE b = 2
--> [[3]]
PRAGMA integrity_check
--> [["ok"]]
CREATE TABLE parent (id INTEGER PRIMARY KEY)
CREATE TABLE saved (id INTEGER PRIMARY KEY)
CREATE TABLE child (id REFERENCES parent DEFERRABLE INITIALLY DEFERRED)
CREATE TRIGGER restore AFTER INSERT ON child BEGIN INSERT INTO parent SELECT * FROM saved; END
INSERT INTO saved VALUES (4)
INSERT INTO child VALUES (4)
