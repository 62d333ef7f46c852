CREATE TABLE bid (id INT, price INT, valid INT);
INSERT INTO bid VALUES (1, 5, 1), (2, 90, 0), (3, 1, NULL), (4, 5, 0), (5, 5, 1), (6, 7, 1);
SELECT min(price) FILTER (WHERE valid) OVER w, max(price) FILTER (WHERE valid) OVER w, max(price) OVER w FROM bid WINDOW w AS
  (ORDER BY id ROWS 1 PRECEDING);
--> [[5, 5, 5], [5, 5, 90], [null, null, 90], [null, null, 5], [5, 5, 5], [5, 7, 7]]
SELECT max(price) FILTER (WHERE valid) OVER (ORDER BY id RANGE BETWEEN CURRENT ROW AND 2 FOLLOWING) FROM bid;
--> [[5], [null], [5], [7], [7], [7]]
SELECT max(price) FILTER (WHERE valid) OVER (ORDER BY id GROUPS 2 PRECEDING EXCLUDE CURRENT ROW) FROM bid;
--> [[null], [5], [5], [null], [null], [5]]
SELECT max(price) FILTER (WHERE valid) OVER (ORDER BY id) FROM bid;
--> [[5], [5], [5], [5], [5], [7]]
