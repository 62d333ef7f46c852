-- New indexes, generated columns and CHECKs get the corrected results. The engine's tests cover those of earlier releases.
CREATE TABLE visits (id INTEGER PRIMARY KEY AUTOINCREMENT, at TEXT)
INSERT INTO visits VALUES (1, '2025-03-31 23:59:59.9999')
CREATE INDEX by_day ON visits (DATE(at))
SELECT id, date(at) FROM visits INDEXED BY by_day WHERE date(at) = '2025-03-31'
--> [[1, "2025-03-31"]]
DROP INDEX by_day
CREATE INDEX march ON visits (id) WHERE date(at) < '2025-04-01'
SELECT id FROM visits INDEXED BY march WHERE date(at) < '2025-04-01'
--> [[1]]
DROP INDEX march
ALTER TABLE visits ADD COLUMN day AS (date(at)) CHECK (day < '2025-04-01')
SELECT day FROM visits
--> [["2025-03-31"]]
CREATE TABLE paths (a, b, path AS (concat_ws('/', a, b)) STORED UNIQUE)
INSERT INTO paths VALUES ('', 'x'), ('x', '')
VACUUM
SELECT path, concat_ws('/', a, b) FROM paths ORDER BY 1
--> [["/x", "/x"], ["x/", "x/"]]
PRAGMA integrity_check
--> [["ok"]]
