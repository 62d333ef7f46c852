CREATE TABLE one (n INT)
INSERT INTO one VALUES (1)
CREATE TABLE jobs (id INT, open INT)
CREATE INDEX open_jobs ON jobs (id) WHERE open = 1
INSERT INTO jobs VALUES (1, 1), (2, 0)
SELECT id FROM one a RIGHT JOIN jobs ON id = a.n AND open = 1 JOIN one b ON open = 1
--> [[1]]
SELECT id FROM one JOIN jobs INDEXED BY open_jobs ON id = n AND open = 1
--> [[1]]
CREATE INDEX no_jobs ON jobs (id) WHERE 0
SELECT id FROM one a JOIN one b ON 0 RIGHT JOIN one c ON 1 JOIN jobs ON id = c.n
--> [[1]]
