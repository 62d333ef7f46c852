// The server hands out tokens and writes messages. It keeps no state, and delivers nothing: the nodes do that.

import { createPrivateKey } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { createServer, type IncomingMessage } from "node:http";
import { json } from "node:stream/consumers";
import { connect, TidemarkError } from "tidemark-client";
import { MESSAGES, ROOMS, type Ticket } from "./shared.js";
import { queryToken } from "./token.js";

const { PORT = "3000", DEV_PORT = "8787", DEV_DATA = "tidemark-dev" } = process.env;
const NODES = new Map(["ENAM", "WEUR", "APAC"].map((name, at) => [name, `http://127.0.0.1:${Number(DEV_PORT) + at}`]));
const BODY_BYTES_MAX = 8192;
const FILES = new Map([
  ["/", { type: "text/html", body: readFileSync("src/index.html") }],
  ["/style.css", { type: "text/css", body: readFileSync("src/style.css") }],
  ["/page.js", { type: "text/javascript", body: readFileSync("dist/page.js") }],
]);

if (!existsSync(`${DEV_DATA}/token`)) throw new Error(`${DEV_DATA} has no token: run tidemark dev --tokens first`);
const token = readFileSync(`${DEV_DATA}/token`, "utf8").trim();
const key = createPrivateKey(readFileSync(`${DEV_DATA}/token.key`));
const database = await ensureDatabase("chat");
const db = connect({ url: [...NODES.values()], database, token });
await db.prepare(readFileSync("src/schema.sql", "utf8")).run();

type Fields = Record<string, unknown> | null;
class BadRequest extends Error {}

/** A real chat checks here who the visitor is, and whether they may read the room. */
function join(fields: Fields): Ticket {
  const rooms = queryToken(key, database, ROOMS);
  const messages = queryToken(key, database, MESSAGES, [text(fields, "room", 40)]);
  return { url: placeOf(fields).url, database, tokens: { rooms, messages } };
}

async function send(fields: Fields): Promise<object> {
  const values = [text(fields, "nonce", 40), text(fields, "room", 40), text(fields, "author", 40)];
  await db
    .prepare("INSERT INTO messages (nonce, room, author, text, region) VALUES (?, ?, ?, ?, ?) ON CONFLICT DO NOTHING")
    .bind(...values, text(fields, "text", 1000), placeOf(fields).region)
    .run();
  return {};
}

function text(fields: Fields, name: string, lengthMax: number): string {
  const value = fields?.[name];
  if (typeof value === "string" && value.trim() !== "" && value.length <= lengthMax) return value.trim();
  throw new BadRequest(`The ${name} must have 1 to ${lengthMax} characters.`);
}

function placeOf(fields: Fields): { region: string; url: string } {
  const region = text(fields, "region", 40);
  const url = NODES.get(region);
  if (!url) throw new BadRequest(`There is no region ${region}.`);
  return { region, url };
}

/** Forms on other sites cannot send this content type. */
async function fieldsOf(request: IncomingMessage): Promise<Fields> {
  const { "content-type": type, "content-length": bytes } = request.headers;
  if (type === "application/json" && Number(bytes) <= BODY_BYTES_MAX) return (await json(request)) as Fields;
  throw new BadRequest(`Send JSON of up to ${BODY_BYTES_MAX} bytes.`);
}

/** Creates the database if it is missing, and returns its UUID. */
async function ensureDatabase(name: string): Promise<string> {
  const url = `${NODES.get("ENAM")}/client/v4/accounts/dev/d1/database`;
  const headers = { authorization: `Bearer ${token}` };
  let response = await fetch(`${url}/${name}`, { headers });
  if (response.status === 404) response = await fetch(url, { method: "POST", headers, body: JSON.stringify({ name }) });
  if (!response.ok) throw new Error(`cannot open the database ${name}: ${await response.text()}`);
  return (await response.json()).result.uuid;
}

const sockets = [...NODES.values()].map((url) => url.replace("http", "ws"));
const policy = `default-src 'self'; img-src data:; connect-src 'self' ${sockets.join(" ")}; frame-ancestors 'none'`;

createServer(async (request, response) => {
  const reply = (status: number, body: string | Buffer, type = "text/plain") =>
    response
      .writeHead(status, { "content-type": `${type}; charset=utf-8`, "content-security-policy": policy })
      .end(body);
  const [path = ""] = request.url?.split("?") ?? [];
  const file = FILES.get(path);
  const action = request.method === "POST" && { "/join": join, "/send": send }[path];
  try {
    if (file) reply(200, file.body, file.type);
    else if (action) reply(200, JSON.stringify(await action(await fieldsOf(request))), "application/json");
    else reply(404, "There is no such page.");
  } catch (error) {
    if (error instanceof BadRequest || error instanceof SyntaxError) return reply(400, error.message);
    if (error instanceof TidemarkError && /FOREIGN KEY/.test(error.message))
      return reply(404, "There is no such room.");
    console.error(error);
    reply(503, "The database does not answer. Try again.");
  }
}).listen(Number(PORT), "127.0.0.1", () => console.log(`The chat is at http://127.0.0.1:${PORT}/`));
