// Uses all that version 0.11.0 has added. Its argument is a name for its topics and keys.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { type CacheStats, type CallOptions, Client, OverlayError, type Value } from "@rustyonions/overlay";

const name = process.argv[2];
const call: CallOptions = { timeout: 60_000, signal: new AbortController().signal };

async function until(condition: () => unknown): Promise<void> {
  while (!(await condition())) await sleep(20);
}

/** People build these in their own tests, so no type may require more. */
function records(): void {
  const stats: CacheStats = { hits: 1, misses: 2, bypassed: 3 };
  const counts: number[] = [stats.hits, stats.misses, stats.bypassed];
  assert.deepEqual(counts, [1, 2, 3]);
  const value: Value = { data: "a", version: "1", contentType: "text/plain" };
  assert.equal(value.contentType satisfies string | undefined, "text/plain");
}

async function messages(client: Client): Promise<void> {
  const subscription = await client.subscribe(name);
  let reason: string | undefined;
  do {
    await client.publish(name, "again");
    assert.equal((await subscription[Symbol.asyncIterator]().next()).value?.type, "message");
    reason = subscription.reason;
  } while (reason !== undefined);
  subscription.close();
  assert.equal(subscription.reason, "disconnected");
}

async function values(client: Client): Promise<void> {
  const key = `${name}/sale`;
  const version = await client.set(key, { percent: 20 });
  const watch = await client.watch(`${name}/*`);
  await watch.waitUntilCurrent(call);
  await watch.waitUntilCurrent();
  await until(() => watch.get(key).value);
  for (const value of [watch.get(key).value, (await client.get(key)).value, (await client.list(key)).values.get(key)]) {
    assert.equal(value?.contentType, "application/json");
    assert.deepEqual(value, { data: { percent: 20 }, version });
  }
}

async function caches(client: Client): Promise<void> {
  let price = 3;
  const here = client.cache(`${name}-prices`, () => price);
  const there = client.cache(`${name}-prices`, () => price);
  await here.waitUntilCurrent(call);
  await there.waitUntilCurrent();
  await until(async () => (await here.get("tea")) && here.stats.hits);
  await until(async () => (await there.get("tea")) && there.stats.hits);
  price = 4;
  await here.clear(call);
  assert.equal(await here.get("tea"), 4);
  await until(async () => (await there.get("tea")) === 4);
  await here.clear();

  there.close();
  const before: CacheStats = there.stats;
  await there.get("tea");
  assert.deepEqual(there.stats, { ...before, bypassed: before.bypassed + 1 });
  await assert.rejects(there.waitUntilCurrent({ timeout: 100 }), OverlayError);
}

async function inMemory(): Promise<void> {
  const client: Client = Client.inMemory();
  const other = Client.inMemory();
  let price = 3;
  const here = client.cache("prices", () => price);
  const there = client.cache("prices", () => price);
  assert.deepEqual([await there.get("tea"), await there.get("tea")], [3, 3]);
  price = 5;
  await here.invalidate("tea");
  assert.equal(await there.get("tea"), 5);
  assert.deepEqual(there.stats, { hits: 1, misses: 2, bypassed: 0 });
  await client.set("flag", true);
  assert((await client.get("flag")).value && !(await other.get("flag")).value);
  await client.close();
  await other.close();
}

records();
await inMemory();
for (const client of [new Client(), Client.inMemory()]) {
  await messages(client);
  await values(client);
  await caches(client);
  await client.close();
}
console.log("done");
