-- These calls are long enough to look at the deadline on their way, which must not change their results.
-- The engine's tests in deadlines.rs show that a deadline ends them.
CREATE TABLE t (x)
INSERT INTO t VALUES (printf('%.200000c', 'a') || 'b')
SELECT instr(x, 'aaab'), length(replace(x, 'aa', 'c')), ltrim(x, 'ca'), x LIKE '%aab', x GLOB '*[a]c', length(unhex(x, 'b')) FROM t
--> [[199998, 100001, "b", 1, 0, null]]
SELECT json_extract(json_patch('{"a":1}', json_object('b', json('[' || replace(x, 'a', '1,') || ']'))), '$.a') FROM (SELECT rtrim(x, 'b') || '2' AS x FROM t)
--> [[1]]
