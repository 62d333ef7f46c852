// The server signs customers up, and keeps each one's notes in a database of their own. It has no state itself.

import { createHmac, timingSafeEqual } from "node:crypto";
import { createServer, type IncomingMessage } from "node:http";
import { text } from "node:stream/consumers";
import { connect, type Database, TidemarkError } from "tidemark-client";
import { admin, PREFIX, setting, url } from "./cluster.js";

const { PORT = "3000" } = process.env;
const BODY_BYTES_MAX = 8192;
const DATABASE_BYTES_MAX = 100_000_000;
/** A suspension does not hold for a token that may administer the database, so queries use one that may only write. */
const queryToken = setting("QUERY_TOKEN");
const keySecret = setting("KEY_SECRET");

class Refusal extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

/** Customers see these texts in place of the cluster's own, by the `kind` of the error. */
const REFUSALS: Record<string, Refusal> = {
  database_exists: new Refusal(409, "That name is taken."),
  forbidden: new Refusal(403, "Your account is suspended or erased."),
};

async function signUp(request: IncomingMessage): Promise<object> {
  const name = await bodyOf(request);
  if (!/^[a-z0-9-]{1,40}$/.test(name)) throw new Refusal(400, "A name has 1 to 40 small letters, digits and hyphens.");
  const { uuid } = await admin.createDatabase(PREFIX + name, { template: "template", sizeLimit: DATABASE_BYTES_MAX });
  return { key: keyOf(uuid) };
}

async function listNotes(request: IncomingMessage): Promise<object> {
  const { results } = await databaseOf(request).prepare("SELECT * FROM notes ORDER BY id DESC LIMIT 100").all();
  return results;
}

async function addNote(request: IncomingMessage): Promise<object> {
  const insert = databaseOf(request).prepare("INSERT INTO notes (text) VALUES (?)");
  const { meta } = await insert.bind(await bodyOf(request)).run();
  return { id: meta.last_row_id };
}

/** A key names the database by its UUID, so it does not open that of a later customer with the same name. */
function keyOf(uuid: string): string {
  return `${uuid}.${createHmac("sha256", keySecret).update(uuid).digest("base64url")}`;
}

function databaseOf(request: IncomingMessage): Database {
  const key = request.headers.authorization?.replace(/^Bearer /, "") ?? "";
  const [uuid = ""] = key.split(".");
  const [given, expected] = [Buffer.from(key), Buffer.from(keyOf(uuid))];
  if (given.length !== expected.length || !timingSafeEqual(given, expected))
    throw new Refusal(401, "The key is wrong.");
  return connect({ url, database: uuid, token: queryToken });
}

async function bodyOf(request: IncomingMessage): Promise<string> {
  if (Number(request.headers["content-length"]) <= BODY_BYTES_MAX) return text(request);
  throw new Refusal(400, `Send a text of up to ${BODY_BYTES_MAX} bytes.`);
}

function refusalOf(error: unknown): Refusal {
  if (error instanceof Refusal) return error;
  console.error(String(error));
  if (!(error instanceof TidemarkError)) return new Refusal(500, "The server has failed.");
  if (error.outcome !== "failed")
    return new Refusal(504, "The request may have taken effect. Check before you repeat it.");
  if (error.message.includes("SQLITE_FULL")) return new Refusal(507, "Your account is full.");
  return REFUSALS[error.kind ?? ""] ?? new Refusal(503, "Nothing has changed. Try again.");
}

const ROUTES = new Map([
  ["POST /customers", signUp],
  ["GET /notes", listNotes],
  ["POST /notes", addNote],
]);

createServer(async (request, response) => {
  const reply = (status: number, body: object) =>
    response.writeHead(status, { "content-type": "application/json" }).end(`${JSON.stringify(body)}\n`);
  try {
    const action = ROUTES.get(`${request.method} ${request.url}`);
    if (!action) throw new Refusal(404, "There is no such page.");
    reply(200, await action(request));
  } catch (error) {
    const { status, message } = refusalOf(error);
    reply(status, { error: message });
  }
}).listen(Number(PORT), "127.0.0.1", () => console.log(`The service is at http://127.0.0.1:${PORT}/`));
