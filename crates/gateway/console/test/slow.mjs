// node test/slow.mjs URL PROGRAM: how long it takes until a query can be typed, and run, on a line of 400 kbit/s with
// 400 ms there and back.
//
// The line is between the browser and the node, shared by all connections, each of which begins with a handshake.

import { connect, createServer } from "node:net";
import { visit } from "./browser.mjs";

const [url, program] = process.argv.slice(2);
const BYTES_PER_MS = 50;
const ONE_WAY_MS = 200;
const PACKET_BYTES = 1460;
const ROUNDS = 5;

/** Carries what comes `from` one side to the other, packet by packet. `lane.free` is when the line takes the next. */
function carry(from, to, lane) {
  from.on("data", (data) => {
    from.pause();
    let at = 0;
    const next = () => {
      if (at >= data.length) return from.resume();
      const packet = data.subarray(at, (at += PACKET_BYTES));
      const now = performance.now();
      lane.free = Math.max(lane.free, now) + packet.length / BYTES_PER_MS;
      setTimeout(() => to.destroyed || to.write(packet), lane.free - now + ONE_WAY_MS);
      setTimeout(next, lane.free - now);
    };
    next();
  });
  from.on("close", () => setTimeout(() => to.destroy(), ONE_WAY_MS));
  from.on("error", () => to.destroy());
}

const [up, down] = [{ free: 0 }, { free: 0 }];
const { hostname, port } = new URL(url);
const line = createServer((browser) => {
  browser.pause();
  setTimeout(() => {
    const node = connect(Number(port), hostname);
    carry(browser, node, up);
    carry(node, browser, down);
    browser.resume();
  }, 2 * ONE_WAY_MS);
});
await new Promise((listens) => line.listen(0, "127.0.0.1", listens));

for (let round = 0; round < ROUNDS; round += 1) {
  let begun;
  const since = () => `${((performance.now() - begun) / 1000).toFixed(1)} s`;
  let sent;
  const prepare = (page) => {
    page.on("request", (request) => {
      if (request.postData()?.includes("SELECT 4242")) sent ??= since();
    });
    begun = performance.now();
  };
  await visit(`http://127.0.0.1:${line.address().port}`, { program, prepare, until: "commit", hash: "#query" }, async (page) => {
    await page.locator("#sql").fill("SELECT 4242");
    const typed = since();
    while (!sent) {
      await page.keyboard.press("ControlOrMeta+Enter");
      await page.waitForTimeout(20);
    }
    await page.locator("#editor .cm-content").waitFor();
    console.log(`typed after ${typed}, sent after ${sent}, CodeMirror after ${since()}`);
  });
}
line.close();
process.exit();
