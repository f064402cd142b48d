// Draws overlapping reads, loads, failures and invalidations for two caches, in virtual time. test_seeded.py has the rules.
//
//   node cache.mjs FIRST_SEED END

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { createHash } from "node:crypto";
import { setImmediate as settle } from "node:timers/promises";
import { Client } from "@rustyonions/overlay";

const KEYS = ["a", "b", "c"];
const STEPS = 300;
const situations = { hit: 0, shared: 0, failed: 0, cancelled: 0, overtaken: 0, stuck: 0, reentered: 0, bypassed: 0 };

let now = 0;
const timers = new Set();
globalThis.performance.now = () => now;
globalThis.clearTimeout = (timer) => timers.delete(timer);
globalThis.setTimeout = (callback, delay) => {
  const timer = { callback, due: now + delay };
  timers.add(timer);
  return timer;
};

async function advance(milliseconds) {
  now += milliseconds;
  for (const timer of [...timers]) if (timer.due <= now && timers.delete(timer)) timer.callback();
  await settle();
}

/** The read on whose behalf the loader runs. */
const caller = new AsyncLocalStorage();
const perKey = () => Object.fromEntries(KEYS.map((key) => [key, 0]));

class Run {
  client = Client.inMemory();
  /** A row is a number that each write raises. */
  database = perKey();
  loads = [];
  openReads = new Set();
  calls = [];
  faults = [];
  draws = 0;
  /** The loads that have succeeded, which tell a hit from a shared load. */
  successes = 0;

  constructor(seed) {
    this.seed = seed;
    this.replicas = [0, 1].map(() => ({
      cache: this.client.cache("rows", (key) => this.load(key), {
        maxEntries: this.pick([2, 10]),
        ttl: this.pick([2_500, undefined]),
      }),
      arrived: perKey(),
      returned: perKey(),
      reads: 0,
    }));
  }

  below(limit) {
    return createHash("sha256").update(`${this.seed} ${this.draws++}`).digest().readUInt32BE() % limit;
  }

  pick(items) {
    return items[this.below(items.length)];
  }

  async load(key) {
    const read = caller.getStore();
    if (read.key !== key || read.hasLoaded) this.faults.push("a load has run for another caller, or twice");
    read.hasLoaded = true;
    const row = this.database[key];
    const fate = this.below(20);
    if (fate === 0 && !read.isInner) {
      situations.stuck++;
      this.openReads.delete(read);
      await new Promise(() => undefined);
    }
    if (fate === 1 && !read.isInner) {
      situations.reentered++;
      await this.read(read.replica, key, { isInner: true });
    }
    read.error = await new Promise((resolve) => this.loads.push(resolve));
    if (read.error) throw read.error;
    if (row < read.replica.arrived[key]) situations.overtaken++;
    this.successes++;
    return row;
  }

  async read(replica, key, { isInner = false } = {}) {
    const read = { replica, key, isInner };
    const arrived = replica.arrived[key];
    const returned = replica.returned[key];
    const successes = this.successes;
    replica.reads++;
    this.openReads.add(read);
    try {
      const row = await caller.run(read, () => replica.cache.get(key));
      if (row < arrived) this.faults.push(`a read of ${key} got ${row} after the invalidation of ${arrived}`);
      if (row < returned) this.faults.push(`a read of ${key} went back from ${returned} to ${row}`);
      replica.returned[key] = Math.max(replica.returned[key], row);
      if (!read.hasLoaded) situations[successes === this.successes ? "hit" : "shared"]++;
    } catch (error) {
      if (error !== read.error) this.faults.push(`a read got an error that is not its own: ${error}`);
    }
    this.openReads.delete(read);
  }

  endLoad() {
    if (this.loads.length === 0) return;
    const [end] = this.loads.splice(this.below(this.loads.length), 1);
    const outcome = this.pick(["loaded", "loaded", "loaded", "failed", "cancelled"]);
    if (outcome === "loaded") return end();
    situations[outcome]++;
    end(outcome === "failed" ? new Error("no database") : globalThis.AbortSignal.abort().reason);
  }

  async invalidate() {
    const writer = this.pick(this.replicas);
    const keys = this.pick([KEYS, ...KEYS.map((key) => [key])]);
    const rows = keys.map((key) => [key, this.database[key]]);
    const arrive = ({ arrived }) => rows.forEach(([key, row]) => (arrived[key] = Math.max(arrived[key], row)));
    const givesUp = this.below(5) === 0;
    const options = { signal: givesUp ? globalThis.AbortSignal.abort() : undefined };
    const call = keys === KEYS ? writer.cache.clear(options) : writer.cache.invalidate(keys, options);
    arrive(writer);
    if (givesUp) {
      await assert.rejects(call);
      // The keys are sent nevertheless.
      await settle();
    } else {
      await call;
    }
    this.replicas.forEach(arrive);
  }

  async step() {
    const draw = this.below(1000);
    if (draw < 450) void this.read(this.pick(this.replicas), this.pick(KEYS));
    else if (draw < 700) this.endLoad();
    else if (draw < 850) this.database[this.pick(KEYS)]++;
    else if (draw < 930) this.calls.push(this.invalidate());
    else if (draw < 999) await advance(this.pick([300, 1_000]));
    else this.pick(this.replicas).cache.close();
    // The next step comes at once, within the library's chain of promises, or after it.
    const pause = this.below(8);
    if (pause > 4) await settle();
    else for (let tick = 0; tick < pause; tick++) await undefined;
  }

  async run() {
    for (let step = 0; step < STEPS; step++) await this.step();
    await Promise.all(this.calls);
    for (let second = 0; this.openReads.size > 0 && second < STEPS; second++) {
      while (this.loads.length > 0) this.endLoad();
      await advance(1_000);
    }
    if (this.openReads.size > 0) this.faults.push(`${this.openReads.size} callers hang`);
    for (const { cache, reads } of this.replicas) {
      const { hits, misses, bypassed } = cache.stats;
      if (hits + misses + bypassed !== reads) this.faults.push("the counts don't add up to the reads");
      situations.bypassed += bypassed;
    }
    await this.client.close();
    assert.deepEqual(this.faults, [], `seed ${this.seed}: ${this.faults[0]}`);
  }
}

const [first, end] = process.argv.slice(2).map(Number);
for (let seed = first; seed < end; seed++) await new Run(seed).run();
console.log(JSON.stringify(situations));
