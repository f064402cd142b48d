// Prints the messages of a topic, each once, and says when some were lost or may be late.

import { Client, OverlayError } from "@rustyonions/overlay";

const TOPIC = process.env.TOPIC ?? "news";

/**
 * Prints each change of state. A sidecar that hangs sends no event, so the loop in `main` can't do that.
 * @param {import("@rustyonions/overlay").Subscription} subscription
 */
function reportState(subscription) {
  /** @type {string | undefined} */
  let previous;
  setInterval(() => {
    const reason = subscription.reason;
    if (reason !== previous) console.error(reason ? `not current: ${reason}` : "current again");
    previous = reason;
  }, 500);
}

async function main() {
  // The subscription reconnects, resumes, skips duplicates and unpacks packs.
  const subscription = await new Client().subscribe(TOPIC);
  console.error("subscribed");
  reportState(subscription);
  for await (const event of subscription) {
    if (event.type === "gap") {
      console.log(`gap: ${event.missed} or more messages were lost`);
    } else {
      console.log("%s", event.topic, Buffer.isBuffer(event.data) ? event.data.toString("base64") : event.data);
    }
  }
}

if (!process.env.OVERLAY_URL) {
  console.error("OVERLAY_URL is not set: paste the export line of `overlay-operator local`, or give the pod a sidecar");
  process.exit(1);
}
process.on("SIGTERM", () => process.exit(0));
await main().catch((error) => {
  console.error(error instanceof OverlayError ? error.message : error);
  process.exit(1);
});
