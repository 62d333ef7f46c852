CREATE TABLE words (n INTEGER PRIMARY KEY, word TEXT, gap TEXT)
INSERT INTO words (word, gap) VALUES ('', '-'), ('', '++'), ('x', ''), (NULL, '-'), (NULL, '-'), ('', '-'), ('y', '///')
SELECT group_concat(word) OVER (ORDER BY n) FROM words
--> [[""], [","], [",,x"], [",,x"], [",,x"], [",,x,"], [",,x,,y"]]
SELECT group_concat(word) OVER (ORDER BY n ROWS 1 PRECEDING) FROM words
--> [[""], [","], [",x"], ["x"], [null], [""], [",y"]]
SELECT string_agg(word, gap) OVER (ORDER BY n ROWS BETWEEN CURRENT ROW AND 1 FOLLOWING) FROM words
--> [["++"], ["x"], ["x"], [null], [""], ["///y"], ["y"]]
