// node test/units.mjs: the console's parsers, without a browser. TIDEMARK_SEED chooses other random inputs.

import assert from "node:assert/strict";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";

process.env.TZ = "America/St_Johns";
const modules = ["address", "moment", "save", "table/selection", "table/values"];
const contents = modules.map((name) => `export * from "./${name}.js";`).join("");
const resolveDir = fileURLToPath(new URL("../src", import.meta.url));
const { outputFiles } = await build({ stdin: { contents, resolveDir }, bundle: true, format: "esm", write: false });
const source = await import(`data:text/javascript,${encodeURIComponent(outputFiles[0].text)}`);

let state = BigInt(process.env.TIDEMARK_SEED ?? 1);
function bits() {
  state = BigInt.asUintN(64, state * 6364136223846793005n + 1442695040888963407n);
  return state;
}
const below = (end) => Number(bits() >> 33n) % end;
const pick = (items) => items[below(items.length)];
const word = () => Array.from({ length: 1 + below(8) }, () => pick([..."ax07./?#&=%+ '\"\n\0é🌊"])).join("");

test("an address leads back to its table and selection", () => {
  for (let round = 0; round < 2000; round += 1) {
    const filters = [{ column: word(), operator: pick([...source.OPERATORS.keys()]), text: word() }];
    const selection = { filters, search: word(), sort: word(), descending: pick([true, false]), at: word() };
    const place = { page: "tables", database: word(), table: word() };
    const { hash } = new URL(source.href({ ...place, params: source.paramsOf(selection) }), "http://localhost");
    const { params, ...found } = source.address(hash);
    assert.deepEqual([found, source.selectionIn(params)], [place, selection]);
    assert.equal(source.address(`#${word()}`).page, "cluster");
  }
  assert.equal(source.address("#stale").page, "stale");
});

test("a value that is typed as it is shown stays the same", () => {
  for (let round = 0; round < 2000; round += 1) {
    const real = new Float64Array(BigUint64Array.of(bits()).buffer)[0] || Infinity;
    const values = {
      INTEGER: BigInt.asIntN(64, bits()),
      REAL: real,
      TEXT: word(),
      BLOB: new TextEncoder().encode(word()),
    };
    for (const [type, value] of Object.entries(values)) {
      const column = { name: "c", type: pick([type, ""]) };
      assert.deepEqual(source.typedValue(source.textOf(value), column, value), source.asParam(value));
    }
  }
  assert.throws(() => source.typedValue("9223372036854775808", { name: "c", type: "INT" }, 1), /losing digits/);
  assert.equal(source.typedValue("2026-12-26", { name: "c", type: "DATE" }, null), "2026-12-26");
  assert.equal(source.typedValue("a\nc", { name: "c", type: "TEXT" }, "a\r\nb"), "a\r\nc");
});

test("a boolean is stored as a number, unless the cell held a text", () => {
  const typed = (text, before = 0) => source.typedValue(text, { name: "c", type: "boolean" }, before);
  assert.deepEqual(
    [typed("true"), typed("FALSE", null), typed("1"), typed(""), typed("t", "f")],
    [1n, 0n, 1n, null, "t"],
  );
  assert.throws(() => typed("yes"), /Write true, false/);
});

test("only a local time gets an offset, that of its season", () => {
  assert.equal(source.momentParam("2026-12-26 9:46").timestamp, "2026-12-26T09:46:00-03:30");
  assert.equal(source.momentParam("2026-07-01").timestamp, "2026-07-01T00:00:00-02:30");
  for (const changed of ["2026-03-08 02:30", "2026-11-01 01:30"])
    assert.throws(() => source.momentParam(changed), /clocks/);
  for (const timestamp of ["5m ago", "1.42", "1797551371", "2026-12-26 09:46+02:00", "2026-12-26T09:46Z", "25:99"]) {
    assert.deepEqual(source.momentParam(timestamp), { timestamp });
  }
  for (let round = 0; round < 2000; round += 1) {
    const local = source.localTime(new Date(below(2e9) * 1000));
    // The clocks change in these hours.
    if (/ (2[23]|0[01]):/.test(local)) continue;
    assert.equal(source.localTime(new Date(source.momentParam(local).timestamp)), local);
  }
});

test("CSV escapes formulas in names and texts, and leaves numbers alone", () => {
  const result = { columns: ["=a"], rows: [["@b"], [" +c"], ["\td"], ["e;=f"], ["-1.5"], [-2], ["-"]] };
  const lines = ["'=a", "'@b", "' +c", `"'\td"`, '"e;=f"', "-1.5", "-2", "-", ""];
  assert.equal(source.csv(result, true), lines.join("\r\n"));
  assert.equal(source.csv(result, false), lines.join("\r\n").replaceAll("'", ""));
});
