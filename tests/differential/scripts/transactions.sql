-- Transactions and savepoints that the client controls.
-- Only on streams.
CREATE TABLE p (id INTEGER PRIMARY KEY, name)
CREATE TABLE c (p REFERENCES p ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED)
BEGIN
INSERT INTO p VALUES (1, 'kept')
SAVEPOINT a
INSERT INTO p VALUES (2, 'undone')
CREATE TABLE undone (a)
SAVEPOINT b
DELETE FROM p
ROLLBACK TO a
SELECT *, last_insert_rowid(), changes(), total_changes() FROM p
INSERT INTO c VALUES (1)
RELEASE a
END
BEGIN EXCLUSIVE
INSERT INTO p VALUES (3, 'undone')
ROLLBACK
-- Another client writes.
SELECT *, last_insert_rowid(), changes(), total_changes() FROM p
SAVEPOINT outer_one
INSERT INTO p VALUES (4, 'undone')
ROLLBACK TO outer_one
INSERT INTO p VALUES (5, 'kept')
SAVEPOINT outer_one
RELEASE outer_one
RELEASE OUTER_ONE
-- Another client writes.
SAVEPOINT committed
INSERT INTO p VALUES (6, 'kept')
COMMIT
-- SQLite's recipe for changing a table keeps the rows of its children.
PRAGMA foreign_keys = OFF
-- Another client writes.
BEGIN
CREATE TABLE new_p (id INTEGER PRIMARY KEY, name TEXT NOT NULL)
INSERT INTO new_p SELECT * FROM p
DROP TABLE p
ALTER TABLE new_p RENAME TO p
PRAGMA foreign_key_check
PRAGMA foreign_keys = ON
PRAGMA foreign_keys
COMMIT
INSERT INTO c VALUES (98)
PRAGMA foreign_key_check
DELETE FROM c WHERE p = 98
PRAGMA foreign_keys = ON
SELECT * FROM c
BEGIN
INSERT INTO c VALUES (7)
COMMIT
INSERT INTO p VALUES (7, 'late')
COMMIT
COMMIT
ROLLBACK
RELEASE nothing_like_it
BEGIN IMMEDIATE
BEGIN
VACUUM
INSERT INTO p VALUES (8, 'kept'), (1, 'taken')
INSERT OR FAIL INTO p VALUES (9, 'kept'), (1, 'taken')
ROLLBACK TO nothing_like_it
COMMIT
BEGIN
INSERT INTO p VALUES (10, 'undone')
INSERT OR ROLLBACK INTO p VALUES (1, 'taken')
INSERT INTO p VALUES (11, 'on its own')
ROLLBACK
BEGIN
PRAGMA defer_foreign_keys = ON
PRAGMA defer_foreign_keys
PRAGMA user_version = 3
COMMIT
PRAGMA defer_foreign_keys
BEGIN
INSERT OR ROLLBACK INTO p VALUES (1, 'taken')
ROLLBACK /* again */
/* several */ INSERT INTO p VALUES (20, 'a;b'); UPDATE p SET name = last_insert_rowid() WHERE id = 20
/* several */ INSERT INTO p VALUES (21, 'undone'); INSERT INTO nowhere VALUES (1)
/* several */ BEGIN; INSERT INTO p VALUES (22, 'kept'); SAVEPOINT s; DELETE FROM c; ROLLBACK TO s; COMMIT
/* several */ PRAGMA synchronous = NORMAL; PRAGMA temp_store = MEMORY
PRAGMA synchronous
PRAGMA temp_store
PRAGMA auto_vacuum = FULL
VACUUM
PRAGMA main.auto_vacuum
CREATE VIRTUAL TABLE f USING fts5(a)
BEGIN
INSERT INTO f VALUES ('flushed at the commit')
COMMIT
SELECT total_changes() /* after FTS5 */
BEGIN
INSERT INTO p VALUES (12, 'left open')
