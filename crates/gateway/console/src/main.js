// The console of a Tidemark node. Each part draws itself; here they are put together.
//
// First comes what a query needs. The charts and CodeMirror, most of all that is loaded, wait until the node has
// answered once: on a slow line they would hold that up.

import "./fonts.js";
import "./token.js";
import "./nodes.js";
import "./databases.js";
import "./create.js";
import { grow } from "./query.js";
import "./tables.js";
import "./files.js";
import "./stale.js";
import "./slow.js";
import { onLook, watch } from "./cluster.js";

let isWhole = false;
onLook(async () => {
  if (isWhole) return;
  isWhole = true;
  // Without either the console works: the nodes are in a table too, and the editor is a text field.
  for (const load of [() => import("./charts.js"), grow]) await load().catch((error) => console.error(error));
});
void watch();
