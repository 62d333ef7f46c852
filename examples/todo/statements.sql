-- name: lists
-- returns: owner text
SELECT $sub AS owner UNION SELECT owner FROM shares WHERE guest = $sub;

-- name: todos(owner text)
-- returns: id text, title text, done integer
SELECT id, title, done FROM todos
WHERE owner = :owner AND (owner = $sub OR owner IN (SELECT owner FROM shares WHERE guest = $sub)) ORDER BY rowid;

-- name: add(id text, owner text, title text)
-- require: not_shared
SELECT 1 WHERE :owner = $sub OR :owner IN (SELECT owner FROM shares WHERE guest = $sub);
INSERT INTO todos VALUES (:id, :owner, :title, 0);

-- name: tick(id text, done integer)
-- require: not_shared
UPDATE todos SET done = :done
WHERE id = :id AND (owner = $sub OR owner IN (SELECT owner FROM shares WHERE guest = $sub));

-- name: share(guest text)
INSERT INTO shares VALUES (:guest, $sub) ON CONFLICT DO NOTHING;

-- name: unshare(guest text)
DELETE FROM shares WHERE guest = :guest AND owner = $sub;
