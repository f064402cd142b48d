// Uses all that version 0.12.0 has added. Its argument is a name for its topics and keys.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { type CacheOptions, type CacheStats, Client, type Value } from "@rustyonions/overlay";

const name = process.argv[2];
const HOUR = 3_600_000;
const database: Record<string, number> = { tea: 3, milk: 2, sugar: 1 };

const load = (key: string): number => database[key];
const loadMany = (keys: string[]): ReadonlyMap<string, number> =>
  new Map(keys.filter((key) => key in database).map((key) => [key, load(key)]));

async function until(condition: () => unknown): Promise<void> {
  while (!(await condition())) await sleep(20);
}

/** People build these in their own tests, so no type may require more. */
function records(): void {
  const more = { entries: 4, evictions: 5, loads: 6, flushes: 7, unsentKeys: 8 };
  const stats: CacheStats = { hits: 1, misses: 2, bypassed: 3, ...more };
  assert.equal(stats.unsentKeys satisfies number | undefined, 8);
  const value: Value = { data: "a", version: "1", expires: new Date(0) };
  assert.equal((value.expires satisfies Date | undefined)?.getTime(), 0);
}

async function values(client: Client): Promise<void> {
  const key = `${name}/sale`;
  const version = await client.set(key, { percent: 20 }, { ttl: HOUR });
  const watch = await client.watch(`${name}/*`);
  await until(() => (watch.reason satisfies string | undefined) === undefined && watch.get(key).value);
  for (const value of [watch.get(key).value, (await client.get(key)).value, (await client.list(key)).values.get(key)]) {
    assert(value?.expires);
    assert.equal(Math.round((value.expires.getTime() - Date.now()) / HOUR), 1);
    assert.deepEqual(value, { data: { percent: 20 }, version });
  }
  watch.close();
  assert.equal(watch.reason, "disconnected");
}

async function caches(client: Client): Promise<void> {
  const options: CacheOptions<number> = { loadMany: async (keys) => loadMany(keys), ttl: Infinity };
  const cache = client.cache(`${name}-prices`, load, options);
  await until(() => (cache.reason satisfies string | undefined) === undefined);
  const page: Map<string, number> = await cache.getMany(["tea", "milk", "absent"]);
  assert.deepEqual(Object.fromEntries(page), { tea: 3, milk: 2 });
  assert.equal(cache.stats.loads, 1);
  cache.close();
  assert.equal(cache.reason, "disconnected");

  const plain = client.cache(`${name}-prices`, load);
  assert.deepEqual(await plain.getMany(new Set(["tea", "milk"])), page);
  assert.equal(plain.stats.loads, 2);
}

async function withSidecar(): Promise<void> {
  const client = new Client();
  await assert.rejects(client.setCurrent(false), TypeError);
  const cache = client.cache(`${name}-relayed`, load, { requireRelay: true });
  await until(() => cache.reason === "no_relay");
  assert.equal(await cache.get("tea"), 3);
  assert.equal(cache.stats.bypassed, 1);
  await client.close();
}

async function inMemory(): Promise<void> {
  const client = Client.inMemory();
  const cache = client.cache("prices", load, { loadMany, maxEntries: 2, requireRelay: true });
  await cache.getMany(["tea", "milk", "sugar"]);
  const { entries, evictions, loads } = cache.stats;
  assert.deepEqual([entries, evictions, loads] satisfies number[], [2, 1, 1]);
  await cache.clear();
  assert.deepEqual([cache.stats.flushes, cache.stats.unsentKeys] satisfies number[], [1, 0]);
  assert.deepEqual({ ...cache.stats }, { hits: 0, misses: 3, bypassed: 0 });

  await client.setCurrent(false);
  assert.equal(cache.reason, "partition");
  await client.setCurrent(true);
  assert.equal(cache.reason, undefined);
  await client.close();
}

records();
await inMemory();
for (const client of [new Client(), Client.inMemory()]) {
  await values(client);
  await caches(client);
  await client.close();
}
await withSidecar();
console.log("done");
