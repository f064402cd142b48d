// Blocks all threads of the pool of Node.js until its calls have ended, whether they succeed or fail.

import { execFileSync } from "node:child_process";
import { open, openSync } from "node:fs";
import { Client } from "@rustyonions/overlay";

const [name, pipe] = process.argv.slice(2);
const client = new Client();
// A name is looked up in that pool too.
const byName = new Client({ url: process.env.OVERLAY_URL.replace("127.0.0.1", "localhost") });
execFileSync("mkfifo", [pipe]);
for (let thread = 0; thread < 4; thread++) open(pipe, "r", () => {});

for (const each of [client, byName]) {
  await Promise.allSettled([
    each.get(name, { timeout: 500 }),
    each.publish(name, 1, { signal: AbortSignal.timeout(500) }),
    each.subscribe(name, { timeout: 500 }),
    each.cache(name, String).invalidate("a", { timeout: 500 }),
  ]);
}
openSync(pipe, "w");
await Promise.allSettled([client.close(), byName.close()]);
