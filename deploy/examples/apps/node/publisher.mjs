// Publishes numbered messages, one after the other, and never skips a number.

import { randomUUID } from "node:crypto";
import { readFile } from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";

const { OVERLAY_URL, OVERLAY_TOKEN_FILE, TOPIC = "news" } = process.env;
const INTERVAL = Number(process.env.INTERVAL ?? 1); // seconds
const COUNT = Number(process.env.COUNT ?? 0); // 0: no end

// With NODE_USE_ENV_PROXY, fetch would send the token to the proxy in HTTP_PROXY, even for 127.0.0.1.
process.env.no_proxy = `${process.env.no_proxy ?? process.env.NO_PROXY ?? ""},${new URL(OVERLAY_URL).hostname}`;

// Repeats the request until the mesh has accepted the message.
async function publish(message) {
  // With the same key, a repeated request publishes the message only once.
  const key = randomUUID();
  for (;;) {
    // The token is replaced before it expires, so read it for each request.
    const token = (await readFile(OVERLAY_TOKEN_FILE, "utf8")).trim();
    let problem;
    let wait = 1;
    try {
      const response = await fetch(`${OVERLAY_URL}/topics/${encodeURIComponent(TOPIC)}`, {
        method: "POST",
        headers: { Authorization: `Bearer ${token}`, "Content-Type": "text/plain", "Idempotency-Key": key },
        body: message,
        signal: AbortSignal.timeout(30_000),
      });
      problem = `${response.status} ${await response.text()}`;
      if (response.ok) return;
      if (![429, 503, 504].includes(response.status)) {
        console.error(problem);
        process.exit(1);
      }
      wait = Number(response.headers.get("Retry-After") ?? 1);
    } catch (error) {
      problem = error.cause ?? error;
    }
    console.error(`trying again in ${wait} s: ${problem}`);
    await sleep(wait * 1000);
  }
}

process.on("SIGTERM", () => process.exit(0));
for (let number = 1; COUNT === 0 || number <= COUNT; number++) {
  await publish(`message ${number} from Node`);
  console.log(`published ${number}`);
  await sleep(INTERVAL * 1000);
}
