/** Opens a WebSocket in each runtime. */

import { refused } from "./error.js";
import type { Fetch } from "./transport.js";

/** The parts of a WebSocket that are used here. */
export interface Socket {
  send(text: string): void;
  close(): void;
  addEventListener(type: "open" | "message" | "error" | "close", listener: (event: object) => void): void;
}

export type SocketClass = new (url: string) => Socket;

export interface SocketEvents {
  opened(socket: Socket): void;
  received(text: string): void;
  ended(reason: string): void;
}

/** Connects to an HTTP URL. The signal closes the socket, and no event follows. */
export type Dial = (url: string, events: SocketEvents, signal: AbortSignal) => void;

/** Chooses the way to connect. Throws if the runtime has none. */
export function dialer(fetch: Fetch, given?: SocketClass): Dial {
  // A Worker upgrades a request, so that a service binding carries the socket too.
  const upgrades = !given && "WebSocketPair" in globalThis;
  const Class: SocketClass | undefined = given ?? globalThis.WebSocket;
  if (!Class) {
    const advice = "use Node.js 26 or later, or give connect() the option WebSocket";
    throw refused("D1_ERROR", `this runtime has no WebSocket: ${advice}`);
  }
  return async (url, events, signal) => {
    const end = (reason: string) => signal.aborted || events.ended(reason);
    let reason = "cannot be reached, or refuses the socket";
    try {
      // The caller returns before any event, even if the constructor throws.
      await undefined;
      if (signal.aborted) return;
      const socket = upgrades ? await upgrade(fetch, url, signal) : new Class(url.replace(/^http/, "ws"));
      const open = () => {
        reason = "closed the connection";
        if (!signal.aborted) events.opened(socket);
      };
      signal.addEventListener("abort", () => socket.close());
      socket.addEventListener("message", (event) => signal.aborted || events.received((event as MessageEvent).data));
      socket.addEventListener("error", () => end(reason));
      socket.addEventListener("close", () => end(reason));
      if (upgrades) open();
      else socket.addEventListener("open", open);
    } catch (error) {
      end(`${reason}: ${error}`);
    }
  };
}

async function upgrade(fetch: Fetch, url: string, signal: AbortSignal): Promise<Socket> {
  const response = await fetch(url, { headers: { upgrade: "websocket" }, redirect: "manual", signal });
  const { webSocket } = response as { webSocket?: Socket & { accept(): void } };
  if (!webSocket) throw new Error(`HTTP ${response.status}`);
  webSocket.accept();
  return webSocket;
}
