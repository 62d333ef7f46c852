CREATE TABLE rooms (id INTEGER PRIMARY KEY, width INT, depth INT, height INT, area AS (width * depth), volume AS (area * height) STORED)
CREATE TABLE seen (area, volume)
INSERT INTO rooms VALUES (1, 2, 3, 4)
CREATE TRIGGER small BEFORE UPDATE ON rooms WHEN new.volume > 100 BEGIN SELECT RAISE(ABORT, 'too large'); END
UPDATE rooms SET width = 50
--> error: too large
CREATE TRIGGER note BEFORE UPDATE ON rooms BEGIN INSERT INTO seen VALUES (new.area, new.volume); END
UPDATE rooms SET width = 5
UPDATE rooms SET height = 1
INSERT INTO rooms VALUES (1, 0, 7, 0) ON CONFLICT DO UPDATE SET depth = excluded.depth
UPDATE rooms SET width = n FROM (SELECT 6 AS n)
SELECT * FROM seen
--> [[15, 60], [15, 15], [35, 35], [42, 42]]
