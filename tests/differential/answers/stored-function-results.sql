-- libSQL only
CREATE TABLE visits (id INTEGER PRIMARY KEY, at TEXT, made DEFAULT (date('now')))
CREATE TABLE clicks (visit REFERENCES visits, at TEXT)
CREATE VIEW days AS SELECT date(at) AS day FROM visits
INSERT INTO visits (id, at) VALUES (1, '2025-03-31 23:59:59.9999')
-- Defaults and views store nothing that is computed again.
SELECT day FROM days
--> [["2025-03-31"]]
CREATE INDEX by_day ON visits (DATE(at))
SELECT day FROM days
--> [["2025-04-01"]]
SELECT id FROM visits INDEXED BY by_day WHERE date(at) = date('2025-03-31 23:59:59.9999')
--> [[1]]
SELECT id FROM visits NOT INDEXED WHERE date(at) = strftime('%F', '2025-03-31 23:59:59.9999')
--> [[1]]
WITH wanted (day) AS MATERIALIZED (VALUES (date('2025-03-31 23:59:59.9999'))) SELECT id FROM wanted, visits WHERE date(at) = day
--> [[1]]
-- Other groups of functions and other tables get the right results, also if a foreign key or trigger leads to this table.
SELECT substr(at, 21, 4294967296) FROM visits
--> [["9999"]]
SELECT date('2025-03-31 23:59:59.9999')
--> [["2025-03-31"]]
CREATE TRIGGER touch AFTER INSERT ON clicks BEGIN UPDATE visits SET made = 'touched' WHERE date(at) = date(new.at); END
INSERT INTO clicks VALUES (1, '2025-03-31 23:59:59.9999') RETURNING date(at)
--> [["2025-03-31"]]
SELECT made FROM visits
--> [["touched"]]
PRAGMA integrity_check
--> [["ok"]]
DROP INDEX by_day
SELECT day FROM days
--> [["2025-03-31"]]
-- Partial indexes, generated columns and CHECKs count too, and so does the table of a trigger.
CREATE INDEX april ON visits (id) WHERE date(at) >= '2025-04-01'
SELECT day FROM days
--> [["2025-04-01"]]
CREATE TABLE computed (at TEXT, day AS (date(at)))
CREATE TRIGGER agree AFTER INSERT ON computed WHEN new.day <> date(new.at) BEGIN SELECT RAISE(ABORT, 'they differ'); END
INSERT INTO computed SELECT at FROM clicks RETURNING day, date(at)
--> [["2025-04-01", "2025-04-01"]]
CREATE TABLE checked (at TEXT, day TEXT CHECK (day = date(at)))
INSERT INTO checked SELECT at, date(at) FROM clicks RETURNING day
--> [["2025-04-01"]]
PRAGMA integrity_check
--> [["ok"]]
