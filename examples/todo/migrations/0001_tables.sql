CREATE TABLE todos (id TEXT PRIMARY KEY, owner TEXT NOT NULL, title TEXT NOT NULL, done INTEGER NOT NULL);
CREATE INDEX todos_by_owner ON todos (owner);
CREATE TABLE shares (guest TEXT NOT NULL, owner TEXT NOT NULL, PRIMARY KEY (guest, owner));
