CREATE TABLE tags (tag TEXT)
CREATE INDEX by_tag ON tags (tag)
CREATE INDEX by_trimmed ON tags (trim(tag))
INSERT INTO tags VALUES ('Red'), ('red'), ('blue')
CREATE TABLE banned (tag TEXT COLLATE NOCASE)
INSERT INTO banned VALUES ('RED')
SELECT tag FROM tags WHERE tag IN (SELECT tag COLLATE NOCASE FROM banned) ORDER BY 1
--> [["Red"], ["red"]]
SELECT tag FROM tags WHERE trim(tag) IN banned ORDER BY 1
--> [["Red"], ["red"]]
SELECT count(*) FROM tags WHERE tag IN banned
--> [[0]]
DELETE FROM tags WHERE tag IN (SELECT tag COLLATE NOCASE FROM banned)
SELECT tag FROM tags
--> [["blue"]]
