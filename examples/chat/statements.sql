-- name: rooms
-- shared
-- returns: name text, latest text?
SELECT name, (SELECT author || ': ' || substr(text, 1, 60) FROM messages WHERE room = name ORDER BY id DESC LIMIT 1) AS latest
FROM rooms ORDER BY rowid;

-- name: messages(room text)
-- shared
-- returns: nonce text, author text, text text, region text, sent integer
SELECT nonce, author, text, region, sent FROM messages WHERE room = :room ORDER BY id DESC LIMIT 100;

-- name: send(nonce text, room text, text text, region text)
-- require: empty_or_too_long
SELECT 1 WHERE length(trim(:text)) > 0 AND octet_length(:text) <= 4000 AND octet_length(:nonce) <= 40;
-- require: no_such_room
INSERT INTO messages (nonce, room, author, text, region)
SELECT :nonce, name, $sub, trim(:text), :region FROM rooms WHERE name = :room AND :region IN ('ENAM', 'WEUR', 'APAC');
