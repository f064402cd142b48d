// Hits in the library for Node.js, and in lru-cache. table.py describes the output.

import { setImmediate, setTimeout as sleep } from "node:timers/promises";
import { Client } from "@rustyonions/overlay";
import { LRUCache } from "lru-cache";

const KEYS = Array.from({ length: 10_000 }, (_, number) => `product/${number}`);
const HOT_KEY = KEYS[KEYS.length / 2];
const TURN_MILLISECONDS = 100;
const BATCH_HITS = 5_000;
const TTL = 3_600_000;
let loads = 0;

/** @param {string} key */
function load(key) {
  loads++;
  return key.length;
}

/** @param {() => unknown} readBatch */
async function measure(readBatch) {
  const start = process.cpuUsage();
  const end = performance.now() + TURN_MILLISECONDS;
  let hits = 0;
  while (performance.now() < end) {
    await readBatch();
    hits += BATCH_HITS;
    // The library reads its socket in the event loop, and lru-cache renews its clock there.
    await setImmediate();
  }
  const { user, system } = process.cpuUsage(start);
  return ((user + system) * 1000) / hits;
}

const client = new Client();
const ours = client.cache("hits", load, { maxEntries: KEYS.length, ttl: TTL });
while (!ours.current) await sleep(10);
const peer = new LRUCache({ max: KEYS.length, ttl: TTL, fetchMethod: load });
for (const key of KEYS) await Promise.all([ours.get(key), peer.fetch(key)]);

// Each has a loop of its own, so that the compiler sees only one kind of cache in it.
const caches = Object.entries({
  async overlay() {
    for (let hit = 0; hit < BATCH_HITS; hit++) await ours.get(HOT_KEY);
  },
  async "lru-cache, `await fetch`"() {
    for (let hit = 0; hit < BATCH_HITS; hit++) await peer.fetch(HOT_KEY);
  },
  "lru-cache, `get` without a promise"() {
    for (let hit = 0; hit < BATCH_HITS; hit++) if (peer.get(HOT_KEY) === undefined) load(HOT_KEY);
  },
});
for (let round = 0; round < Number(process.argv[2]); round++) {
  for (const [name, readBatch] of caches) console.log(`${name}\t${await measure(readBatch)}`);
  caches.push(...caches.splice(0, 1));
}
await client.close();
if (loads !== 2 * KEYS.length) throw new Error("some reads were no hits");
