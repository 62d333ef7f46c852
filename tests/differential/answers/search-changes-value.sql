CREATE TABLE codes (code TEXT)
CREATE INDEX by_code ON codes (code)
INSERT INTO codes VALUES ('01'), ('1')
CREATE TABLE numbers (n INT)
CREATE INDEX by_n ON numbers (n)
INSERT INTO numbers VALUES (1)
SELECT code IN numbers, code FROM codes GROUP BY code
--> [[1, "01"], [1, "1"]]
SELECT (SELECT count(*) FROM numbers WHERE n = code), code FROM codes GROUP BY code
--> [[1, "01"], [1, "1"]]
SELECT max(n) IN codes, max(n) FROM numbers
--> [[1, 1]]
CREATE TABLE copies (code)
INSERT INTO copies SELECT code FROM codes GROUP BY code HAVING code IN numbers
SELECT code FROM copies ORDER BY 1
--> [["01"], ["1"]]
