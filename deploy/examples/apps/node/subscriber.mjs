// Prints the messages of a topic, each once, and says when some were lost.

import { readFile } from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";

const { OVERLAY_URL, OVERLAY_TOKEN_FILE, TOPIC = "news" } = process.env;
const MAX_SEEN = 10_000;

// With NODE_USE_ENV_PROXY, fetch would send the token to the proxy in HTTP_PROXY, even for 127.0.0.1.
process.env.no_proxy = `${process.env.no_proxy ?? process.env.NO_PROXY ?? ""},${new URL(OVERLAY_URL).hostname}`;

let lastId;
let reason; // why the subscription is not current
const seen = new Set(); // topic, source and id of the last messages, oldest first

function handle({ id, event, data }) {
  lastId = id ?? lastId;
  if (!data) return;
  const content = JSON.parse(data);
  const key = `${content.overlaytopic} ${content.source} ${content.id}`;
  if (event === "gap") {
    console.log(`gap: ${content.data.missed} or more messages were lost`);
  } else if (event === "position" && content.data.reason !== reason) {
    reason = content.data.reason;
    console.error(reason ? `not current: ${reason}` : "current again");
  } else if (event === "error") {
    console.error(content.detail);
  } else if (!event && !seen.has(key)) {
    seen.add(key);
    if (seen.size > MAX_SEEN) seen.delete(seen.values().next().value);
    console.log(content.overlaytopic, content.data_base64 ?? content.data);
  }
}

// Handles server-sent events until the response ends. Returns how many seconds to wait before the next request.
async function subscribe() {
  // The token is replaced before it expires, so read it for each request.
  const token = (await readFile(OVERLAY_TOKEN_FILE, "utf8")).trim();
  const headers = { Authorization: `Bearer ${token}`, Accept: "text/event-stream" };
  if (lastId) headers["Last-Event-ID"] = lastId;
  const response = await fetch(`${OVERLAY_URL}/messages?${new URLSearchParams({ topic: TOPIC })}`, { headers });
  if (!response.ok) {
    console.error(response.status, await response.text());
    const wait = response.headers.get("Retry-After");
    if (!wait) process.exit(1); // a retry is pointless
    return Number(wait);
  }
  console.error("subscribed");
  let text = "";
  for await (const chunk of response.body.pipeThrough(new TextDecoderStream())) {
    const events = (text + chunk).split("\n\n");
    text = events.pop();
    for (const event of events) {
      handle(Object.fromEntries(event.split("\n").map((line) => line.split(/: ?(.*)/s, 2))));
    }
  }
  return 1;
}

process.on("SIGTERM", () => process.exit(0));
for (;;) {
  const wait = await subscribe().catch((error) => {
    console.error(String(error.cause ?? error));
    return 1;
  });
  await sleep(wait * 1000);
}
