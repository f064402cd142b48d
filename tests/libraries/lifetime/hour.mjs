// Lets an hour pass for a cache with the default lifetime, and for one whose entries have no end.

import assert from "node:assert/strict";
import { Client } from "@rustyonions/overlay";

// As with fake timers in a process that has run for a minute.
let now = 0;
const origin = Date.now() + 60_000;
globalThis.performance.now = () => now;
Date.now = () => origin + now;

const client = Client.inMemory();
let row = "old";
const caches = [client.cache("rows", () => row), client.cache("rows", () => row, { ttl: Infinity })];
const read = () => Promise.all(caches.map((cache) => cache.get("a")));
assert.deepEqual(await read(), ["old", "old"]);
row = "new";
now += 3_599_000;
assert.deepEqual(await read(), ["old", "old"]);
now += 2_000;
assert.deepEqual(await read(), ["new", "old"]);
await client.close();
