CREATE VIRTUAL TABLE f USING fts5(v);
INSERT INTO f (f, rank) VALUES ('secure-delete', 1);
INSERT INTO f (f, rank) VALUES ('pgsz', 64);
WITH RECURSIVE n(i) AS (SELECT 100 UNION ALL SELECT i + 1 FROM n WHERE i < 299) INSERT INTO f SELECT 'word' || i FROM n;
DELETE FROM f WHERE rowid % 3;
INSERT INTO f (f) VALUES ('optimize');
SELECT count(*) > 0 FROM f_idx WHERE length(term) = 8 AND CAST(substr(term, 2) AS TEXT) NOT IN (SELECT v FROM f);
--> [[0]]
SELECT v FROM f('word297');
--> [["word297"]]
DELETE FROM f;
INSERT INTO f (f) VALUES ('optimize');
INSERT INTO f (f) VALUES ('integrity-check');
