// The page watches two queries at its region's node, and draws whatever they answer.

import { connect, type Status, type Watch } from "tidemark-client";
import { MESSAGES, type Message, ROOMS, type Room, type Ticket } from "./shared.js";

const REGIONS: Record<string, string> = { ENAM: "America", WEUR: "Europe", APAC: "Asia" };
const STATUS: Record<Status, string> = { live: "Live", stale: "May be out of date", offline: "Reconnecting" };
const REJOIN_MS = 2000;

const { room = "lobby", region = "ENAM" } = Object.fromEntries(new URLSearchParams(location.search));
const $ = <E = HTMLElement>(id: string) => document.getElementById(id) as E;
const [author, text] = [$<HTMLInputElement>("author"), $<HTMLInputElement>("text")];
let watches: Watch[] = [];
let nonce = crypto.randomUUID();

async function join(): Promise<void> {
  const { url, database, tokens } = await post<Ticket>("join", { room, region });
  const db = connect({ url, database });
  const listeners = { onStatus: showStatus, onError: rejoin };
  const [rooms, messages] = [db.prepare(ROOMS), db.prepare(MESSAGES).bind(room)];
  watches = [
    rooms.watch<Room>(({ results }) => showRooms(results), { token: tokens.rooms, ...listeners }),
    messages.watch<Message>(({ results }) => showMessages(results.reverse()), { token: tokens.messages, ...listeners }),
  ];
}

/** The client reconnects by itself. After an error, such as an expired token, the page needs a new ticket. */
function rejoin(error: Error): void {
  for (const watch of watches) watch.close();
  showStatus("offline", error.message);
  setTimeout(() => join().catch(rejoin), REJOIN_MS);
}

/** The message stays in its field until it is stored. It then appears like anybody else's. */
async function send(event: Event): Promise<void> {
  event.preventDefault();
  if (text.readOnly) return;
  text.readOnly = true;
  try {
    await post("send", { nonce, room, region, author: author.value, text: text.value });
    text.value = $("problem").textContent = "";
    $("history").scrollTop = 0;
  } catch (error) {
    $("problem").textContent = (error as Error).message;
  }
  text.readOnly = false;
}

async function post<Answer>(path: string, fields: object): Promise<Answer> {
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(fields) };
  const response = await fetch(path, { ...request, signal: AbortSignal.timeout(15_000) }).catch(() => undefined);
  if (!response?.ok) throw new Error((await response?.text()) ?? "The server does not answer. Try again.");
  return response.json();
}

function showStatus(status: Status, reason: string): void {
  Object.assign($("status"), { className: status, textContent: STATUS[status], title: reason });
}

function showRooms(rooms: Room[]): void {
  const entry = ({ name, latest }: Room) => link(name, region, el("b", name), el("small", latest ?? "No messages yet"));
  reconcile($("rooms"), rooms.map(entry));
}

function showMessages(messages: Message[]): void {
  const items = messages.map((message) => {
    const time = new Date(1000 * message.sent).toLocaleTimeString([], { timeStyle: "short" });
    const head = el("small", el("bdi", message.author), ` ${REGIONS[message.region]} · ${time}`);
    const className = message.author === author.value.trim() ? "own" : "";
    return Object.assign(el("article", head, el("p", message.text)), { id: `message-${message.id}`, className });
  });
  reconcile($("messages"), items);
}

/** Keeps the elements that have not changed, and with them the selection and the focus. */
function reconcile(list: HTMLElement, items: HTMLElement[]): void {
  for (const old of [...list.children]) if (!items.some((item) => item.isEqualNode(old))) old.remove();
  for (const [index, item] of items.entries()) {
    const old = list.children.item(index);
    if (!item.isEqualNode(old)) list.insertBefore(item, old);
  }
  while (list.children.length > items.length) list.lastElementChild?.remove();
}

/** Strings become text nodes, so what users write is never read as HTML. */
function el(tag: string, ...children: (string | Node)[]): HTMLElement {
  const element = document.createElement(tag);
  element.append(...children);
  return element;
}

function link(toRoom: string, toRegion: string, ...children: (string | Node)[]): HTMLElement {
  const href = `?${new URLSearchParams({ room: toRoom, region: toRegion })}`;
  return Object.assign(el("a", ...children), { href, ariaCurrent: String(toRoom === room && toRegion === region) });
}

$("room").textContent = room;
$("regions").append(...Object.entries(REGIONS).map(([code, name]) => link(room, code, name)));
$("composer").addEventListener("submit", send);
author.value = sessionStorage.author ??= `Guest ${Math.floor(100 + 900 * Math.random())}`;
author.addEventListener("input", () => sessionStorage.setItem("author", author.value));
text.addEventListener("input", () => {
  nonce = crypto.randomUUID();
});
join().catch(rejoin);
