// What the page loads first. The later scripts import all of it too, so that the bundler makes one shared file.

import "./fonts.js";
import "./token.js";
import "./nodes.js";
import "./navigation.js";
import "./rights.js";
import "./create.js";
import "./deleted.js";
import "./files.js";
