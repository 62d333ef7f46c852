CREATE VIRTUAL TABLE f USING fts5 (a, b)
CREATE VIRTUAL TABLE words USING fts5vocab (f, row)
CREATE VIRTUAL TABLE cols USING fts5vocab (f, col)
CREATE VIRTUAL TABLE places USING fts5vocab (f, instance)
INSERT INTO f VALUES ('ant bee ant 1', 'ant cat'), ('bee', 'dog bee')
SELECT term FROM words WHERE term = 'ANT' COLLATE NOCASE
--> [["ant"]]
SELECT term FROM words WHERE term > 5
--> [["1"], ["ant"], ["bee"], ["cat"], ["dog"]]
SELECT term FROM words WHERE term < x'00'
--> [["1"], ["ant"], ["bee"], ["cat"], ["dog"]]
SELECT term FROM words WHERE term < 'b' OR term > 'd' ORDER BY 1
--> [["1"], ["ant"], ["dog"]]
SELECT value, (SELECT col || cnt FROM cols WHERE term = value), (SELECT offset FROM places WHERE term = value) FROM json_each('["ant", "bee", "cat"]')
--> [["ant", "a2", 0], ["bee", "a2", 1], ["cat", "b1", 1]]
SELECT term, col, cnt FROM cols WHERE term IN ('ant', 'bee', 'cat')
--> [["ant", "a", 2], ["ant", "b", 1], ["bee", "a", 2], ["bee", "b", 1], ["cat", "b", 1]]
SELECT term, doc, offset FROM places WHERE term IN ('ant', 'bee', 'cat')
--> [["ant", 1, 0], ["ant", 1, 2], ["ant", 1, 0], ["bee", 1, 1], ["bee", 2, 0], ["bee", 2, 1], ["cat", 1, 1]]
SELECT term FROM words WHERE term = 'ant' OR (term = 'cat' AND doc = 1) ORDER BY 1
--> [["ant"], ["cat"]]
