-- What SQLite keeps per connection belongs to one client.
-- Another client runs: PRAGMA case_sensitive_like = ON
CREATE TABLE liked (a, g AS (a LIKE 'X%'))
+ CREATE INDEX liked_part ON liked (a) WHERE a LIKE 'y%'
+ INSERT INTO liked VALUES ('x') RETURNING g
+ DROP TABLE liked
CREATE TABLE baskets (id INTEGER PRIMARY KEY, owner)
CREATE TABLE items (basket, name CHECK (name <> ''))
CREATE TABLE keyed (k PRIMARY KEY) WITHOUT ROWID
-- Another client writes.
SELECT last_insert_rowid(), changes(), total_changes()
INSERT INTO baskets VALUES (41, 'mine'), (42, 'mine too')
-- Another client writes.
INSERT INTO items VALUES (last_insert_rowid(), 'apple') RETURNING basket
-- Another client writes.
SELECT last_insert_rowid(), changes(), total_changes()
UPDATE baskets SET owner = 'me'
-- Another client writes.
INSERT INTO keyed VALUES (changes())
SELECT last_insert_rowid(), changes(), total_changes()
DELETE FROM baskets WHERE id = 0
CREATE TABLE later (a DEFAULT (last_insert_rowid()))
-- Another client writes.
SELECT last_insert_rowid(), changes(), total_changes()
INSERT INTO later DEFAULT VALUES RETURNING a
INSERT INTO baskets VALUES (50, 'undone'), (41, 'taken')
-- Another client writes.
SELECT last_insert_rowid(), changes(), total_changes()
INSERT INTO baskets VALUES (60, 'in a batch')
+ INSERT INTO items VALUES (last_insert_rowid(), 'pear')
+ SELECT last_insert_rowid(), changes(), total_changes()
INSERT INTO baskets VALUES (70, 'undone')
+ INSERT INTO items VALUES (70, '')
SELECT last_insert_rowid(), changes(), total_changes()
SELECT 'a' LIKE 'A'
PRAGMA case_sensitive_like = ON
PRAGMA reverse_unordered_selects = ON
PRAGMA ignore_check_constraints = ON
PRAGMA cache_size = 100
-- Another client writes.
SELECT id, 'a' LIKE 'A' FROM baskets
PRAGMA cache_size
INSERT INTO items VALUES (0, '')
DELETE FROM items WHERE name = ''
PRAGMA query_only = ON
INSERT INTO items VALUES (0, 'not now')
PRAGMA query_only = OFF
