CREATE TABLE exact (w TEXT);
INSERT INTO exact VALUES ('fig'), ('FIG'), ('fig'), ('Elm');
CREATE TABLE loose (w TEXT COLLATE NOCASE);
INSERT INTO loose VALUES ('elm'), ('fig');
SELECT count(*) FROM (SELECT 1, 'ash' UNION SELECT 1, 'ASH' UNION ALL SELECT 2, w FROM loose ORDER BY 1 LIMIT 9);
--> [[3]]
SELECT w FROM exact WHERE 0 UNION SELECT 'z' UNION SELECT w FROM loose WHERE w = 'fig' UNION SELECT 'FIG' ORDER BY 1;
--> [["FIG"], ["fig"], ["z"]]
VALUES ('ELM'), ('FIG'), ('oak') EXCEPT SELECT w FROM loose;
--> [["oak"]]
SELECT count(*) FROM (SELECT w FROM exact WHERE 0 UNION SELECT DISTINCT w COLLATE NOCASE FROM exact);
--> [[2]]
SELECT * FROM (VALUES ('ELM'), ('fig')) EXCEPT SELECT w FROM loose;
--> [["ELM"]]
SELECT w FROM exact UNION SELECT w FROM loose ORDER BY 1;
--> [["Elm"], ["FIG"], ["elm"], ["fig"]]
