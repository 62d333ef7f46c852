// What draws the cluster: the map, the plots and the state of the history.

import "./core.js";
import "./map.js";
import "./plots.js";
import "./backup.js";
