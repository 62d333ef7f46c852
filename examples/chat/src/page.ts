// The page watches two named statements at its region's node, and draws whatever they answer.

import { connectApp, type Row, type Snapshot } from "tidemark-client/app";
import type { Api } from "./api.js";

type Room = Row<Api, "rooms">;
type Message = Row<Api, "messages">;

const REGIONS: Record<string, string> = { ENAM: "America", WEUR: "Europe", APAC: "Asia" };
const STATUS = {
  connecting: "Connecting",
  live: "Live",
  stale: "May be out of date",
  offline: "Reconnecting",
  closed: "Closed",
};

const { room = "lobby", region = "ENAM", port = "8787" } = Object.fromEntries(new URLSearchParams(location.search));
const $ = <E = HTMLElement>(id: string) => document.getElementById(id) as E;
const [author, text] = [$<HTMLInputElement>("author"), $<HTMLInputElement>("text")];
// The nodes of `tidemark dev` have one port after another.
const url = `http://127.0.0.1:${Number(port) + Object.keys(REGIONS).indexOf(region)}`;
const app = connectApp<Api>({ url, app: "chat", token });

/** A real chat asks its provider here. A dev cluster lets anybody sign in under any name. */
async function token(): Promise<string> {
  const request = { method: "POST", body: JSON.stringify({ sub: sessionStorage.author }) };
  return (await (await fetch(`${url}/tidemark/v1/apps/chat/test-token`, request)).json()).result.token;
}

/** The message appears at once. If it cannot be stored, it returns to its field. */
async function send(event: Event): Promise<void> {
  event.preventDefault();
  const message = { nonce: crypto.randomUUID(), text: text.value.trim(), region };
  const row = { ...message, author: sessionStorage.author, sent: Math.floor(Date.now() / 1000) };
  text.value = $("problem").textContent = "";
  $("history").scrollTop = 0;
  try {
    await app.call(
      "send",
      { ...message, room },
      { optimistic: (it) => it.put("messages", { room }, "nonce", row, "start") },
    );
  } catch (error) {
    text.value ||= message.text;
    $("problem").textContent = (error as Error).message;
  }
}

function showStatus({ status, error }: Snapshot<unknown>): void {
  Object.assign($("status"), { className: status, textContent: STATUS[status], title: error?.message ?? "" });
}

function showRooms(rooms: readonly Room[]): void {
  const entry = ({ name, latest }: Room) => link(name, region, el("b", name), el("small", latest ?? "No messages yet"));
  reconcile($("rooms"), rooms.map(entry));
}

function showMessages(messages: Message[]): void {
  const items = messages.map((message) => {
    const time = new Date(1000 * message.sent).toLocaleTimeString([], { timeStyle: "short" });
    const head = el("small", el("bdi", message.author), ` ${REGIONS[message.region]} · ${time}`);
    const className = message.author === sessionStorage.author ? "own" : "";
    return Object.assign(el("article", head, el("p", message.text)), { id: `message-${message.nonce}`, className });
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
  const href = `?${new URLSearchParams({ room: toRoom, region: toRegion, port })}`;
  return Object.assign(el("a", ...children), { href, ariaCurrent: String(toRoom === room && toRegion === region) });
}

$("room").textContent = room;
$("regions").append(...Object.entries(REGIONS).map(([code, name]) => link(room, code, name)));
$("composer").addEventListener("submit", send);
author.value = sessionStorage.author ??= `Guest ${Math.floor(100 + 900 * Math.random())}`;
author.addEventListener("change", () => {
  sessionStorage.author = author.value.trim() || sessionStorage.author;
  app.refresh();
});
app.watch("rooms", {}, ({ rows = [] }) => showRooms(rows));
app.watch("messages", { room }, (snapshot) => {
  showStatus(snapshot);
  showMessages([...(snapshot.rows ?? [])].reverse());
});
