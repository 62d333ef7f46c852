// The console of a Tidemark node. Each part draws itself; here they are put together.
//
// First comes what a query needs. The charts and CodeMirror, most of all that is loaded, wait until the node has
// answered once: on a slow line they would hold that up.

import "./core.js";
import { address } from "./address.js";
import { grow } from "./query.js";
import { onLook, watch } from "./cluster.js";

const pages = () => import("./pages.js");
if (address().page !== "query") void pages();

let isWhole = false;
onLook(async () => {
  if (isWhole) return;
  isWhole = true;
  // Without the last two the console works: the nodes are in a table too, and the editor is a text field.
  for (const load of [pages, () => import("./charts.js"), grow]) await load().catch((error) => console.error(error));
});
void watch();
