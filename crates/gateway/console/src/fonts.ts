// The fonts. The page has those of the system until the script is there: on a slow line fonts would hold that up.

for (const [family, weight, file] of [
  ["Plex Sans", "400", "sans-400"],
  ["Plex Sans", "600", "sans-600"],
  ["Plex Mono", "400", "mono-400"],
] as const) {
  const face = new FontFace(family, `url("console/${file}.woff2") format("woff2")`, { weight, display: "swap" });
  document.fonts.add(face);
}
