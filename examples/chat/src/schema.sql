CREATE TABLE IF NOT EXISTS rooms (name TEXT PRIMARY KEY) STRICT;

CREATE TABLE IF NOT EXISTS messages (
  id INTEGER PRIMARY KEY,
  -- The page chooses it, so that a message that is sent twice counts once.
  nonce TEXT NOT NULL UNIQUE,
  room TEXT NOT NULL REFERENCES rooms,
  author TEXT NOT NULL,
  text TEXT NOT NULL,
  region TEXT NOT NULL,
  sent INTEGER NOT NULL DEFAULT (unixepoch())
) STRICT;

-- With this index the live queries read few pages, however long the history grows.
CREATE INDEX IF NOT EXISTS messages_by_room ON messages (room, id);

INSERT OR IGNORE INTO rooms VALUES ('lobby'), ('travel'), ('music');
