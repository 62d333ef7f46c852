-- Fault: If a table's index, generated column or `CHECK` calls a corrected function, statements on that table still get the old results, such as the next day for `date('2024-12-31 23:59:59.9999')`.
-- Way round: Cut the time to milliseconds, as in `date(substr(at, 1, 23))`, or index an ordinary column that a trigger fills.
CREATE TABLE sales (at TEXT, day TEXT)
INSERT INTO sales (at) VALUES ('2024-12-31 23:59:59.9999')
CREATE INDEX by_day ON sales (date(at))
SELECT date(at) FROM sales
--> [["2025-01-01"]]
--sqlite> [["2024-12-31"]]
DROP INDEX by_day
CREATE INDEX by_day ON sales (date(substr(at, 1, 23)))
SELECT count(*) FROM sales INDEXED BY by_day WHERE date(substr(at, 1, 23)) = '2024-12-31'
--> [[1]]
DROP INDEX by_day
CREATE INDEX by_day ON sales (day)
UPDATE sales SET day = date(at)
CREATE TRIGGER set_day AFTER INSERT ON sales BEGIN UPDATE sales SET day = date(at) WHERE rowid = new.rowid; END
INSERT INTO sales (at) VALUES ('2025-01-01 00:59:59.9999+01:00')
SELECT count(*) FROM sales INDEXED BY by_day WHERE day = '2024-12-31'
--> [[2]]
