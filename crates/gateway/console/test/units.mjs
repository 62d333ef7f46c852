// node test/units.mjs: the console's parsers, without a browser. TIDEMARK_SEED chooses other random inputs.

import assert from "node:assert/strict";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";

process.env.TZ = "America/St_Johns";
const modules = ["address", "moment", "save", "table/choices", "table/selection", "table/values", "writes"];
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

test("the at_bookmark of an import or export names a moment", () => {
  const bookmark = `00000001-00000000-0000002a-${"ab".repeat(16)}-${"5e".repeat(16)}`;
  assert.deepEqual(source.momentParam(bookmark), { bookmark });
  assert.equal(source.shortBookmark(bookmark), "1.42");
});

test("CSV escapes formulas in names and texts, and leaves numbers alone", () => {
  const result = { columns: ["=a"], rows: [["@b"], [" +c"], ["\td"], ["e;=f"], ["-1.5"], [-2], ["-"]] };
  const lines = ["'=a", "'@b", "' +c", `"'\td"`, '"e;=f"', "-1.5", "-2", "-", ""];
  assert.equal(source.csv(result, true), lines.join("\r\n"));
  assert.equal(source.csv(result, false), lines.join("\r\n").replaceAll("'", ""));
});

test("only a WHERE of the statement itself spares the question", () => {
  const trigger =
    "CREATE TRIGGER g AFTER INSERT ON t BEGIN UPDATE u SET a = CASE 1 WHEN 1 THEN 2 END; DELETE FROM u; END";
  for (const sql of [
    "delete from t",
    "/* WHERE */ UPDATE t SET a = 'WHERE', \"where\" = 1 -- WHERE id = 1",
    "UPDATE t SET a=(SELECT b FROM u WHERE u.id = t.id)",
    "WITH few AS (SELECT 1 WHERE 1) DELETE FROM t RETURNING nowhere",
  ]) {
    assert.deepEqual(source.withoutWhere(`SELECT 1 WHERE 1; ${trigger}; ${sql}`), [sql]);
  }
  for (const sql of [
    "UPDATE t SET a=(1)WHERE(b)",
    "INSERT INTO t VALUES (1) ON CONFLICT DO UPDATE SET a = 2",
    "EXPLAIN QUERY PLAN DELETE FROM t",
    "CREATE TABLE u (a REFERENCES t ON DELETE CASCADE)",
    "SELECT 'a; DELETE FROM t'",
  ]) {
    assert.deepEqual(source.withoutWhere(sql), []);
  }
  assert.equal(source.withCounts(trigger), trigger);
  assert.equal(source.withCounts(`${trigger}; DELETE FROM t`).match(/changes\(\)/g).length, 1);
});

test("a CHECK gives choices only if it allows nothing else", () => {
  const choices = (rest) => source.choicesOf({ definitions: [`CREATE TABLE t (b, A ${rest})`] }, { name: "A" });
  assert.deepEqual(choices("CHECK(a in('new','it''s', ' ', 'x, y)'))"), ["new", "it's", " ", "x, y)"]);
  assert.deepEqual(choices(', CONSTRAINT c CHECK ("t"."a" IN (-1, 2.5, NULL))'), ["-1", "2.5"]);
  assert.deepEqual(choices("CHECK (a IS NULL OR a IN ('x' /* or 'y' */))"), ["x"]);
  for (const rest of [
    "CHECK (b IN (1))",
    "CHECK (a NOT IN (1))",
    "CHECK (a IN (1) OR a > 5)",
    "CHECK (b IS NULL OR a IN (1))",
    "CHECK (a IN (1, b))",
    "DEFAULT 'CHECK ( a IN ( 1 ) )'",
  ]) {
    assert.deepEqual(choices(rest), [], rest);
  }
});
