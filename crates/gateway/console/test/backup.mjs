// node test/backup.mjs URL PROGRAM: the console of a voter whose history is copied to a folder.

import { check, text, visit } from "./browser.mjs";

const [url, program] = process.argv.slice(2);

await visit(url, { program }, async (page) => {
  await text(page, "#backup", (shown) =>
    /^This voter's history .* (copied up to|advanced) .* ago\. The copy /.test(shown),
  );
  check((await page.locator("#backup .bad").count()) === 0, "nothing is wrong");

  await page.route(/family=tidemark_history/, async (route) => {
    const response = await route.fetch();
    const body = (await response.text()).replace("copy_unproved_databases 0", "copy_unproved_databases 2");
    await route.fulfill({ response, body });
  });
  await page.reload();
  await text(page, "#backup .bad", (shown) => shown.includes("The copy failed its test restore for 2 databases"));
});
