// Stalls just before, and just after, the library reads the wall clock. Both clocks run on, so that is no sleep.

import assert from "node:assert";
import { Client } from "@rustyonions/overlay";

const realMonotonic = performance.now.bind(performance);
const realWall = Date.now;
let stalled = 0;
// The milliseconds for which the next read of the wall clock stalls.
let before = 0;
let after = 0;

performance.now = () => realMonotonic() + stalled;
Date.now = () => {
  const wall = realWall() + stalled + before;
  stalled += before + after;
  before = after = 0;
  return wall;
};

const client = Client.inMemory();
const cache = client.cache("rows", String, { ttl: 3_000_000 });
await cache.get("a");
before = 1_000_000;
while (before) await cache.get("a");
after = 1_000_000;
while (after) await cache.get("a");
await cache.get("a");
assert.equal(cache.stats.loads, 1, "a stall has counted twice");
await client.close();
