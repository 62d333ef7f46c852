CREATE TABLE seats (hall TEXT, seat INT, UNIQUE (hall, seat))
INSERT INTO seats VALUES ('east', 4), ('01', 5), ('west', NULL)
SELECT (4, 'east') IN (SELECT seat, hall FROM seats), ('5', '01') IN (SELECT seat, hall FROM seats), ('east', 4) IN seats
--> [[1, 1, 1]]
SELECT (NULL, 'west') IN (SELECT seat, hall FROM seats), (4, NULL) IN (SELECT seat, hall FROM seats), (NULL, 'x') IN (SELECT seat, hall FROM seats)
--> [[null, null, 0]]
CREATE TABLE tickets (seat INT, hall TEXT)
INSERT INTO tickets VALUES (4, 'east'), (5, '01'), (6, 'east')
DELETE FROM tickets WHERE (seat, hall) NOT IN (SELECT seat, hall FROM seats)
SELECT seat FROM tickets ORDER BY 1
--> [[4], [5]]
