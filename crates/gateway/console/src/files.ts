// Files into the chosen database and out of it. The node converts them as `tidemark import` and `export` do.

import { address, go } from "./address.js";
import { ApiError, ask, databasePath } from "./api.js";
import { database, touch } from "./databases.js";
import { $, attempt, el, say } from "./dom.js";
import { onSchema, refresh, saw } from "./query.js";
import type { Table } from "./schema.js";

/** What a node reports of an import or an export. */
interface Report {
  status?: "active" | "complete" | "error";
  at_bookmark?: string;
  messages?: string[];
  error?: string;
  filename?: string;
  upload_url?: string;
  result?: { final_bookmark?: string; signed_url?: string };
}

/** One of the two dialogs, while it works for a database. */
interface Job {
  kind: "import" | "export";
  name: string;
}

const field = (id: string) => $<HTMLInputElement>(id);
const tell = ({ kind }: Job, text: string) => $(`${kind}-log`).append(el("li", {}, text));

onSchema((tables) => {
  const chosen = field("export-table").value;
  const option = ({ name }: Table) => el("option", { value: name, selected: name === chosen }, name);
  const options = tables.filter(({ kind }) => kind !== "view").map(option);
  $("export-table").replaceChildren(el("option", { value: "" }, "all tables"), ...options);
});
$("export-format").addEventListener("change", showFormat);
$("export-open").addEventListener("click", () => proposeExport("sqlite", ""));
$("table-export").addEventListener("click", () => proposeExport("csv", address().table ?? ""));
$("import-file").addEventListener("change", () => say($("import-notice"), ""));
offer("import", ["import-open", "no-table-import"], importFile);
offer("export", ["export-open", "table-export"], exportFile);

function proposeExport(format: string, table: string): void {
  field("export-format").value = format;
  field("export-table").value = table;
  showFormat();
}

function showFormat(): void {
  const format = field("export-format").value;
  field("export-table").required = !format.startsWith("sql");
  $("export-formulas").hidden = format !== "csv";
}

function offer(kind: Job["kind"], openers: string[], work: (job: Job) => Promise<void>): void {
  const dialog = $<HTMLDialogElement>(`${kind}-dialog`);
  const button = $<HTMLButtonElement>(`${kind}-do`);
  const notice = $(`${kind}-notice`);
  let name: string | null = null;
  const clear = () => {
    $(`${kind}-log`).replaceChildren();
    say(notice, "");
  };
  const open = () => {
    // A job continues while its dialog is closed.
    if (!button.disabled) {
      name = database();
      say($(`${kind}-name`), name ?? "");
      clear();
    }
    if (name === null) go({ page: "databases" });
    else dialog.showModal();
  };
  for (const id of openers) $(id).addEventListener("click", open);
  $(`${kind}-close`).addEventListener("click", () => dialog.close());
  dialog.addEventListener("submit", (event) => {
    event.preventDefault();
    if (name === null) return;
    clear();
    const job = { kind, name };
    void attempt(button, notice, () => work(job)).then(() => button.scrollIntoView({ block: "nearest" }));
  });
}

async function importFile(job: Job): Promise<void> {
  const file = field("import-file").files?.[0];
  if (!file) return;
  const { md5Of, upload } = await import("./upload.js");
  const bar = el("progress", { max: 1, "aria-label": "Upload" });
  $("import-log").append(el("li", {}, bar));
  const sent = { etag: await md5Of(file), source: described(file) };
  let report = await post(job, { action: "init", ...sent });
  if (report.upload_url) await upload(here(report.upload_url), file, (part) => bar.setAttribute("value", `${part}`));
  try {
    if (report.upload_url) report = await post(job, { action: "ingest", filename: report.filename, ...sent });
    report = await followed(job, report, { action: "poll" });
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    throw new Error(`${error.message}. The import may have taken effect: look before you repeat it.`);
  }
  saw(job.name, report.result?.final_bookmark ?? null);
  touch();
  refresh();
  tell(job, `Imported ${file.name}.`);
  // The next file must not inherit this one's table or last line.
  field("import-file").form?.reset();
  $("import-options").removeAttribute("open");
}

/** What the node needs to convert a file. SQL needs no conversion, and may then be much larger. */
function described({ name }: File): object | undefined {
  const encoding = field("import-encoding").value.trim() || null;
  if (/\.(sql|dump)$/i.test(name) && !encoding) return undefined;
  return {
    name,
    encoding,
    table: field("import-table").value.trim() || null,
    header_line: field("import-header-line").valueAsNumber || undefined,
    last_line: field("import-last-line").valueAsNumber || undefined,
    delimiter: field("import-delimiter").value || undefined,
    quotes: field("import-quotes").value === "yes" || undefined,
    no_quotes: field("import-quotes").value === "no" || undefined,
    null: field("import-null").value || undefined,
    empty_rows: field("import-empty-rows").value || undefined,
    use_defaults: field("import-use-defaults").checked || undefined,
    round_numbers: field("import-round-numbers").checked || undefined,
    short_rows: field("import-short-rows").checked || undefined,
    no_header: field("import-no-header").checked,
    decimal_comma: field("import-decimal-comma").checked,
    decimal_point: field("import-decimal-point").checked || undefined,
  };
}

async function exportFile(job: Job): Promise<void> {
  const format = field("export-format").value;
  const table = field("export-table").value;
  const body = {
    output_format: "polling",
    file_format: format,
    escape_formulas: format === "csv" && field("export-escape").checked,
    dump_options: { tables: table ? [table] : [] },
  };
  const { result } = await followed(job, await post(job, body), body);
  const link = el("a", { href: here(result?.signed_url ?? ""), download: true }, "Save the file again");
  $("export-log").append(el("li", {}, link));
  link.click();
}

/** Polls until the job has ended. The node holds each poll for a while. */
async function followed(job: Job, first: Report, poll: object): Promise<Report> {
  let report = first;
  while (report.status === "active") {
    report = await post(job, { ...poll, current_bookmark: report.at_bookmark });
  }
  return report;
}

async function post(job: Job, body: object): Promise<Report> {
  const path = databasePath(job.name, `/${job.kind}`);
  const headers = { "content-type": "application/json" };
  const { result, status } = await ask(path, { method: "POST", headers, body: JSON.stringify(body), wait: 40_000 });
  const report: Report = result;
  for (const message of report.messages ?? []) tell(job, message);
  if (report.status === "error") throw new Error(report.error);
  // The node does not know the job, as after a change of leader.
  if (report.error) throw new ApiError(report.error.replace(/\.$/, ""), status, null);
  return report;
}

/** A link at the node that serves the page, whatever a proxy between them has called that node. */
const here = (link: string): string => link.slice(link.lastIndexOf("tidemark/v1/"));
