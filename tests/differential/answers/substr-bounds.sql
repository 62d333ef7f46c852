SELECT substr('tide', 2, 9223372036854775807), substring('tide', 1, 2147483648), substr('tide', 4294967297), substr('tide', -2000000000)
--> [["ide", "tide", "", "tide"]]
SELECT substr('tide', 3, -9223372036854775808), substr('tide', -9223372036854775808, 9223372036854775807), substr('tide', -6, 3), substr('tide', 0, 2)
--> [["ti", "tid", "t", "t"]]
SELECT substr(x'010203', 3, 9223372036854775807), substr(x'010203', 9223372036854775807, 9223372036854775807), substr(x'', 1), substr(x'', NULL)
--> [[{"blob": "03"}, {"blob": ""}, {"blob": ""}, null]]
CREATE TABLE tags (name TEXT)
INSERT INTO tags VALUES ('#moon')
UPDATE tags SET name = substr(name, 2, 4294967295) RETURNING name
--> [["moon"]]
