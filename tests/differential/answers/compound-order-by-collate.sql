CREATE TABLE exact (w TEXT);
INSERT INTO exact VALUES ('fig'), ('FIG'), ('fig'), ('Elm');
CREATE TABLE loose (w TEXT COLLATE NOCASE);
INSERT INTO loose VALUES ('elm'), ('fig');
SELECT 'z', 0 UNION SELECT w, count(*) FROM exact GROUP BY w HAVING count(*) > 1 ORDER BY 1 COLLATE NOCASE;
--> [["fig", 2], ["z", 0]]
SELECT 'fig' UNION SELECT 'z' UNION ALL SELECT DISTINCT lower(w) FROM exact ORDER BY 1 COLLATE NOCASE;
--> [["elm"], ["fig"], ["fig"], ["z"]]
SELECT 1, 'Yew' UNION SELECT 1, w FROM loose ORDER BY 1 COLLATE NOCASE, 2;
--> [[1, "elm"], [1, "fig"], [1, "Yew"]]
SELECT 1, w FROM (SELECT w FROM loose) UNION SELECT 1, 'Yew' ORDER BY 1 COLLATE NOCASE, 2;
--> [[1, "elm"], [1, "fig"], [1, "Yew"]]
--sqlite> [[1, "Yew"], [1, "elm"], [1, "fig"]]
CREATE VIEW every AS SELECT w FROM exact UNION SELECT 'Fig' ORDER BY w COLLATE NOCASE;
SELECT count(*) FROM every;
--> [[4]]
WITH rest AS (SELECT w FROM exact EXCEPT SELECT 'Fig' ORDER BY 1 COLLATE NOCASE) SELECT count(*) FROM rest;
--> [[3]]
WITH RECURSIVE r(w) AS (SELECT 'a' UNION SELECT w || 'B' FROM r ORDER BY 1 COLLATE NOCASE LIMIT 3) SELECT * FROM r;
--> [["a"], ["aB"], ["aBB"]]
CREATE TABLE copied (w TEXT);
CREATE TRIGGER copies AFTER DELETE ON loose BEGIN INSERT INTO copied SELECT w FROM exact UNION SELECT old.w ORDER BY 1 COLLATE
  NOCASE; END;
ALTER TABLE exact RENAME COLUMN w TO word;
DELETE FROM loose WHERE w = 'elm';
SELECT w FROM copied ORDER BY w;
--> [["Elm"], ["FIG"], ["elm"], ["fig"]]
--sqlite> [["elm"], ["fig"]]
SELECT count(word) FROM every;
--> [[4]]
