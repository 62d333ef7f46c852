SELECT printf(''), format('', 1), printf('%s', NULL), printf(NULL), printf('%03d', 7)
--> [["", "", "", null, "007"]]
CREATE TABLE notes (body TEXT)
INSERT INTO notes VALUES ('kept')
UPDATE notes SET body = printf('%2000000000s', body)
--> error: string or blob too big
SELECT body FROM notes
--> [["kept"]]
