// What the server and the page agree on. A token names the exact text of its query.

export const ROOMS = `SELECT name, (SELECT author || ': ' || substr(text, 1, 60) FROM messages
  WHERE room = name ORDER BY id DESC LIMIT 1) AS latest FROM rooms ORDER BY rowid`;

export interface Room {
  name: string;
  latest: string | null;
}

export const MESSAGES = "SELECT id, author, text, region, sent FROM messages WHERE room = ? ORDER BY id DESC LIMIT 100";

export interface Message {
  id: number;
  author: string;
  text: string;
  region: string;
  /** Seconds since 1970. */
  sent: number;
}

/** The server gives this to a visitor who joins a room. */
export interface Ticket {
  url: string;
  database: string;
  tokens: { rooms: string; messages: string };
}
