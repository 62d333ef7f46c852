// The pages that a first query does not need.

import "./core.js";
import "./table/page.js";
import "./history.js";
import "./all/page.js";
import "./load.js";
import "./slow.js";
import "./stale.js";
