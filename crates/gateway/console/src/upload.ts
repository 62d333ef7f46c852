// Sends a file of any size without holding it in memory. Loaded with the first import.

import { md5 } from "@noble/hashes/legacy.js";
import { bytesToHex } from "@noble/hashes/utils.js";

const PIECE_BYTES = 4 << 20;
/** As long as a link to upload under lasts. */
const UPLOAD_WAIT_MS = 3_600_000;

/** D1's API names a file by its MD5, which browsers do not compute. */
export async function md5Of(file: Blob): Promise<string> {
  const hash = md5.create();
  for (let at = 0; at < file.size; at += PIECE_BYTES) {
    hash.update(new Uint8Array(await file.slice(at, at + PIECE_BYTES).arrayBuffer()));
  }
  return bytesToHex(hash.digest());
}

/** `progress` gets the part that is sent, from 0 to 1. `fetch` does not report that. */
export function upload(path: string, file: Blob, progress: (part: number) => void): Promise<void> {
  return new Promise((done, fail) => {
    const request = new XMLHttpRequest();
    request.open("PUT", path);
    request.timeout = UPLOAD_WAIT_MS;
    request.responseType = "json";
    request.upload.addEventListener("progress", ({ loaded, total }) => progress(loaded / total));
    request.addEventListener("loadend", () => {
      if (request.status === 200) done();
      else fail(new Error(request.response?.errors?.[0]?.message ?? "The upload broke off. Nothing was imported."));
    });
    request.send(file);
  });
}
