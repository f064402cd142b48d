// Draws overlapping reads, loads, failures, invalidations and outages for two caches, in virtual time.
// test_seeded.py has the rules.
//
//   node cache.mjs FIRST_SEED END

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { createHash } from "node:crypto";
import { setImmediate as settle } from "node:timers/promises";
import { Client } from "@rustyonions/overlay";

const KEYS = ["a", "b", "c"];
const PAGES = [["a", "b"], ["c", "b"], KEYS];
const STEPS = 300;
const situations = {};
const count = (situation, times = 1) => (situations[situation] = (situations[situation] ?? 0) + times);

let now = 0;
const origin = Date.now();
const timers = new Set();
globalThis.performance.now = () => now;
Date.now = () => origin + now;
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
  isInOutage = false;

  constructor(seed) {
    this.seed = seed;
    this.replicas = [0, 1].map(() => ({
      cache: this.client.cache("rows", async (key) => (await this.load([key])).get(key), {
        loadMany: (keys) => this.load(keys),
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

  async load(keys) {
    const read = caller.getStore();
    const rows = new Map(keys.map((key) => [key, this.database[key]]));
    for (const key of keys) {
      if (!read.keys.includes(key) || read.loaded.has(key))
        this.faults.push("a load has run for another caller, or twice");
      read.loaded.add(key);
    }
    if (keys.length > 1) count("batch");
    const fate = read.isInner ? -1 : this.below(20);
    if (fate === 0) {
      count("stuck");
      this.openReads.delete(read);
      await new Promise(() => undefined);
    }
    if (fate === 1) {
      count("reentered");
      await this.read(read.replica, keys, { isInner: true });
    }
    if (fate === 2 || fate === 3) {
      count("nested");
      const other = this.replicas.find((replica) => replica !== read.replica);
      await this.read(other, keys, { isInner: true, mustBeFresh: true });
    }
    read.error = await new Promise((resolve) => this.loads.push(resolve));
    if (read.error) throw read.error;
    if (keys.some((key) => rows.get(key) < read.replica.arrived[key])) count("overtaken");
    this.successes++;
    return rows;
  }

  async read(replica, keys, { isInner = false, mustBeFresh = false } = {}) {
    const read = { replica, keys, isInner, loaded: new Set() };
    const arrived = { ...replica.arrived };
    const returned = { ...replica.returned };
    const stored = { ...this.database };
    const { successes, isInOutage } = this;
    const get = async () => new Map([[keys[0], await replica.cache.get(keys[0])]]);
    replica.reads += keys.length;
    this.openReads.add(read);
    try {
      const rows = await caller.run(read, keys.length > 1 ? () => replica.cache.getMany(keys) : get);
      for (const key of keys) {
        const row = rows.get(key) ?? -1;
        const got = `a read of ${key} got ${row}`;
        if (row < arrived[key]) this.faults.push(`${got} after the invalidation of ${arrived[key]}`);
        if (row < returned[key]) this.faults.push(`${got} after ${returned[key]}`);
        if ((mustBeFresh || isInOutage) && row < stored[key]) this.faults.push(`${got}, but the row is ${stored[key]}`);
        replica.returned[key] = Math.max(replica.returned[key], row);
        if (read.loaded.has(key)) continue;
        if (isInOutage) count("shared in an outage");
        else count(successes === this.successes ? "hit" : "shared");
      }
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
    count(outcome);
    end(outcome === "failed" ? new Error("no database") : globalThis.AbortSignal.abort().reason);
  }

  async invalidate() {
    const writer = this.pick(this.replicas);
    const keys = this.pick([KEYS, ...KEYS.map((key) => [key])]);
    const rows = keys.map((key) => [key, this.database[key]]);
    const arrive = ({ arrived }) => rows.forEach(([key, row]) => (arrived[key] = Math.max(arrived[key], row)));
    if (this.below(3) === 0) {
      await this.client.publish("rows", keys);
      return this.replicas.forEach(arrive);
    }
    const givesUp = this.below(5) === 0;
    const options = { signal: givesUp ? globalThis.AbortSignal.abort() : undefined };
    const call = keys === KEYS ? writer.cache.clear(options) : writer.cache.invalidate(keys, options);
    this.replicas.forEach(arrive);
    await (givesUp ? assert.rejects(call) : call);
  }

  async switchOutage() {
    const isCurrent = this.isInOutage;
    this.isInOutage = false;
    await this.client.setCurrent(isCurrent);
    this.isInOutage = !isCurrent;
  }

  async step() {
    const draw = this.below(1000);
    if (draw < 330) void this.read(this.pick(this.replicas), [this.pick(KEYS)]);
    else if (draw < 450) void this.read(this.pick(this.replicas), this.pick(PAGES));
    else if (draw < 700) this.endLoad();
    else if (draw < 850) this.database[this.pick(KEYS)]++;
    else if (draw < 930) this.calls.push(this.invalidate());
    else if (draw < (this.isInOutage ? 950 : 938)) await this.switchOutage();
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
      count("bypassed", bypassed);
    }
    await this.client.close();
    assert.deepEqual(this.faults, [], `seed ${this.seed}: ${this.faults[0]}`);
  }
}

const [first, end] = process.argv.slice(2).map(Number);
for (let seed = first; seed < end; seed++) await new Run(seed).run();
console.log(JSON.stringify(situations));
