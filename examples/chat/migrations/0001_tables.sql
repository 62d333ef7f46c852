CREATE TABLE rooms (name TEXT PRIMARY KEY) STRICT;

CREATE TABLE messages (
  id INTEGER PRIMARY KEY,
  -- The page chooses it, and finds its optimistic row by it.
  nonce TEXT NOT NULL UNIQUE,
  room TEXT NOT NULL REFERENCES rooms,
  author TEXT NOT NULL,
  text TEXT NOT NULL,
  region TEXT NOT NULL,
  sent INTEGER NOT NULL DEFAULT (unixepoch())
) STRICT;

-- With this index the live queries read few pages, however long the history grows.
CREATE INDEX messages_by_room ON messages (room, id);

INSERT INTO rooms VALUES ('lobby'), ('travel'), ('music');
