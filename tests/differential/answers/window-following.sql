CREATE TABLE step (g INT, id INT, v);
INSERT INTO step VALUES (1, 1, 0.25), (1, 2, 3), (1, 3, 4), (2, 4, 1.5), (2, 5, 6), (2, 6, 7);
SELECT sum(v) OVER (PARTITION BY g ORDER BY id ROWS BETWEEN 1 FOLLOWING AND 2 FOLLOWING) FROM step;
--> [[7], [4], [null], [13], [7], [null]]
SELECT sum(v) OVER (PARTITION BY g ORDER BY id ROWS BETWEEN 2 FOLLOWING AND UNBOUNDED FOLLOWING) FROM step;
--> [[4], [null], [null], [7], [null], [null]]
SELECT sum(id) FILTER (WHERE id > 1) OVER w, avg(id) OVER w FROM step WINDOW w AS (ORDER BY id ROWS BETWEEN 1 FOLLOWING AND 1
  FOLLOWING);
--> [[2, 2.0], [3, 3.0], [4, 4.0], [5, 5.0], [6, 6.0], [null, null]]
SELECT sum(id) OVER (ORDER BY id ROWS BETWEEN 0 FOLLOWING AND 1 FOLLOWING) FROM step;
--> [[3], [5], [7], [9], [11], [6]]
SELECT sum(id) OVER (ORDER BY id ROWS BETWEEN 2 FOLLOWING AND 100000 FOLLOWING) FROM step;
--> [[18], [15], [11], [6], [null], [null]]
