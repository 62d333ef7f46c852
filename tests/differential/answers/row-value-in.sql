CREATE TABLE shelves (id INTEGER PRIMARY KEY)
INSERT INTO shelves VALUES (1), (2), (3)
CREATE TABLE books (id INTEGER PRIMARY KEY, shelf INT, pages INT, lent INT, note, UNIQUE (shelf, id))
INSERT INTO books (id, shelf, pages) VALUES (1, 2, 50), (2, 2, 90), (3, 1, 70), (4, 3, 10), (5, 3, 80)
SELECT s.id, b.id FROM shelves s, books b WHERE (s.id, b.id) IN ((1, 4), (3, 2)) ORDER BY 1
--> [[1, 4], [3, 2]]
SELECT s.id, b.id FROM shelves s, books b WHERE (s.id, b.id) IN (SELECT shelf, id FROM books WHERE pages > 60) ORDER BY 1
--> [[1, 3], [2, 2], [3, 5]]
SELECT id FROM books WHERE (id, pages) IN (SELECT id, max(pages) FROM books GROUP BY shelf) ORDER BY 1
--> [[2], [3], [5]]
SELECT id FROM books INDEXED BY sqlite_autoindex_books_1 WHERE (pages, id, shelf) IN (SELECT max(pages), id, shelf FROM books)
--> [[2]]
SELECT id FROM books WHERE (shelf, pages) IN (SELECT DISTINCT shelf, pages FROM books ORDER BY 1, 2 LIMIT 2 OFFSET 2) ORDER BY 1
--> [[2], [4]]
SELECT s.id, b.id FROM shelves s LEFT JOIN books b ON (b.id, b.pages) IN (SELECT id, max(pages) FROM books WHERE shelf = s.id) ORDER BY 1
--> [[1, 3], [2, 2], [3, 5]]
SELECT b.id FROM shelves s RIGHT JOIN books b ON s.id = b.id WHERE (pages, b.id) IN (SELECT pages, id FROM books WHERE shelf = 3) ORDER BY 1
--> [[4], [5]]
-- The subquery runs once.
SELECT count(*) FROM books WHERE (id, pages) IN (SELECT id, pages FROM books ORDER BY random() LIMIT 3)
--> [[3]]
-- The index has id twice: as a column and as the rowid.
SELECT id, pages FROM books INDEXED BY sqlite_autoindex_books_1 WHERE shelf = 2 AND id IN (1, 2, 3) ORDER BY 1
--> [[1, 50], [2, 90]]
UPDATE books SET lent = 1 WHERE (id, shelf) IN (SELECT id, shelf FROM books)
SELECT sum(lent) FROM books
--> [[5]]
-- This row value has 257 fields.
SELECT id FROM shelves WHERE (id,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,
  0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,
  0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,
  0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0)
  IN (SELECT 1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,
  1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,
  1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,
  1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1)
--> []
DELETE FROM books WHERE (id, pages) IN (SELECT id, max(pages) FROM books GROUP BY shelf)
SELECT id FROM books ORDER BY 1
--> [[1], [4]]
