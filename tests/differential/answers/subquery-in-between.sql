CREATE TABLE seat (n INT, free INT);
INSERT INTO seat VALUES (1, 1), (2, 1), (3, 1), (4, 1);
UPDATE seat SET free = 0 WHERE 1 BETWEEN 0 AND (SELECT free FROM seat s WHERE s.n = seat.n - 1);
SELECT free FROM seat;
--> [[1], [0], [0], [0]]
UPDATE seat SET free = 2 WHERE (0, 0) = (0, (SELECT free FROM seat s WHERE s.n = seat.n - 1));
SELECT free FROM seat;
--> [[1], [0], [2], [2]]
