CREATE TABLE visits (page INT)
WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 200) INSERT INTO visits SELECT i % 5 FROM s
CREATE TABLE pages (id INTEGER PRIMARY KEY, done INT, total INT)
INSERT INTO pages VALUES (1, 1, 0), (2, 0, 0), (3, 0, 0), (4, 0, 0)
ANALYZE
UPDATE pages SET done = 1, total = (SELECT count(*) FROM visits CROSS JOIN pages p WHERE p.id = page AND p.done = 1 AND page <= pages.id)
SELECT total FROM pages ORDER BY id
--> [[40], [40], [80], [120]]
