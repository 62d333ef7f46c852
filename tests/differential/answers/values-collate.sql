SELECT count(*) FROM (VALUES ('x'), ('y' COLLATE NOCASE) UNION SELECT 'X')
--> [[2]]
SELECT count(*) FROM (VALUES ('x' COLLATE NOCASE), ('y'), ('z') UNION SELECT 'X')
--> [[3]]
SELECT count(*) FROM (VALUES ('x'), ('y') UNION SELECT 'X')
--> [[3]]
SELECT 'X' IN (VALUES ('x'), ('y' COLLATE NOCASE)), 'X' IN (VALUES ('x' COLLATE NOCASE), ('y'))
--> [[1, 0]]
SELECT * FROM (VALUES ('x' COLLATE NOCASE), ('y'), ('z')) WHERE column1 = 'Z'
--> [["z"]]
