// Moments as people write them. The node reads every form, but it takes a time without an offset for UTC.

const LOCAL = /^(?:at )?(\d{4}-?\d\d-?\d\d)(?:(?:T| +)(\d?\d)(?::?(\d\d)(?::?(\d\d(?:[.,]\d+)?))?)?)?$/i;
// In the `at_bookmark` of an import or export, a random number follows the bookmark.
const BOOKMARK = /^([0-9a-f]{8})-([0-9a-f]{8})-([0-9a-f]{8})(?:-[0-9a-f]{32}){1,2}$/;

/** Writes a time in the browser's zone: `2026-12-26 09:46:05`. */
export function localTime(time: Date): string {
  const shifted = new Date(time.getTime() - time.getTimezoneOffset() * 60_000);
  return shifted.toISOString().slice(0, 19).replace("T", " ");
}

/** Returns the parameter that names a moment. A local time gets the offset that the browser's zone had then. */
export function momentParam(text: string): Record<string, string> {
  if (BOOKMARK.test(text)) return { bookmark: text };
  const [, day, hour = "0", minute = "00", second = "00"] = LOCAL.exec(text) ?? [];
  const date = day?.replace(/(\d{4})-?(\d\d)-?/, "$1-$2-");
  const time = `${date}T${hour.padStart(2, "0")}:${minute}:${second.replace(",", ".")}`;
  const then = new Date(time);
  const minutes = -then.getTimezoneOffset();
  if (!day || Number.isNaN(minutes)) return { timestamp: text };
  if (then.getHours() !== Number(hour) || localTime(new Date(then.getTime() + 3_600_000)) === localTime(then)) {
    throw new Error(`The clocks were changed at ${text}. Add its offset, such as +01:00.`);
  }
  const offset = new Date(Math.abs(minutes) * 60_000).toISOString().slice(11, 16);
  return { timestamp: `${time}${minutes < 0 ? "-" : "+"}${offset}` };
}

/** Shortens a bookmark to its epoch and sequence number, as the shell does: `1.42`. */
export function shortBookmark(bookmark: string): string {
  const [, epoch, high, low] = BOOKMARK.exec(bookmark) ?? [];
  return epoch ? `${BigInt(`0x${epoch}`)}.${BigInt(`0x${high}${low}`)}` : bookmark;
}
