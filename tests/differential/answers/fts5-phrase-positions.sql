CREATE VIRTUAL TABLE f USING fts5 (a)
INSERT INTO f VALUES ('ant bee cat'), ('cat dog'), ('bee ant dog eel'), ('ant bee dog'), ('eel ant x x bee')
SELECT highlight(f, 0, '[', ']') FROM f('cat OR (none NOT ant)')
--> [["ant bee [cat]"], ["[cat] dog"]]
SELECT highlight(f, 0, '[', ']') FROM f('eel OR NEAR(dog "ant bee")')
--> [["bee ant dog [eel]"], ["[ant bee] [dog]"], ["[eel] ant x x bee"]]
SELECT highlight(f, 0, '[', ']') FROM f('eel OR ("bee ant" AND (cat OR dog))')
--> [["[bee ant] [dog] [eel]"], ["[eel] ant x x bee"]]
INSERT INTO f VALUES ('two one left'), ('one two right')
SELECT highlight(f, 0, '[', ']') FROM f('none OR ("one two" AND (left OR right))')
--> [["[one two] [right]"]]
