// The worker for Node.js, which jobs.py describes.

import assert from "node:assert";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";

/**
 * @typedef {{ url: string, token_file: string }} Address
 * @typedef {{ op: string, system: string, name: string, file: string, count: number, lanes: number, keys: number,
 *   addresses: Address[], since: number }} Job
 * @typedef {{ read: () => Promise<unknown>, close: () => unknown }} Follower An open subscription. Its `read` ends once
 *   its function `take` has returned true.
 * @typedef {Record<string, Function>} System
 */

/** @param {unknown} data */
const encode = (data) => (Buffer.isBuffer(data) ? data : JSON.stringify(data));
/** @param {Uint8Array} body */
const decode = (body) => (body[0] === "{".charCodeAt(0) ? JSON.parse(text.decode(body)) : body);
const text = new TextDecoder();
/** The keys or topics of a job. @param {Job} job */
const below = ({ name, keys }) => Array.from({ length: keys }, (_, index) => `${name}.${index}`);

/** @returns {Promise<System>} */
async function overlay() {
  const { Client } = await import("@rustyonions/overlay");
  const client = new Client();
  let subscription;
  let cache;
  return {
    publish: (topic, data) => client.publish(topic, data),
    async burst(topic, data, count) {
      const publisher = client.publisher(topic);
      for (let number = 1; number <= count; number++) {
        const result = publisher.publish(data);
        // A full queue would throw.
        if (number % 10_000 === 0) await result;
      }
      await publisher.close();
    },
    async subscribe(topic, since) {
      subscription = await client.subscribe(topic, { since });
    },
    async receive(count) {
      for await (const event of subscription) if (event.type === "message" && --count === 0) break;
    },
    async replay(topic, count) {
      await this.subscribe(topic, 3_600_000);
      await this.receive(count);
    },
    set: (key, data) => client.set(key, data),
    get: async (key) => (await client.get(key)).value.data,
    list: async (prefix) => (await client.list(`${prefix}/*`, { timeout: 30_000 })).values.size,
    async watch(prefix) {
      const watch = await client.watch(`${prefix}/*`);
      watch.close();
      return watch.list().values.size;
    },
    async openCache(topic) {
      cache?.close();
      cache = client.cache(topic, async (key) => key);
      await cache.waitUntilCurrent();
    },
    cached: (key) => cache.get(key),
    invalidate: (_, key) => cache.invalidate(key),
    publisher: (topic) => client.publisher(topic),
    async follow(address, job, take) {
      const own = new Client({ url: address.url, tokenFile: address.token_file });
      const events = await own.subscribe(`${job.name}.*`, { since: job.since || undefined });
      async function read() {
        for await (const event of events) {
          assert.equal(event.type, "message");
          if (take(event.data)) return;
        }
      }
      return { read, close: () => own.close() };
    },
  };
}

/**
 * A prefix is a hash, a history is a stream, and the cache is lru-cache. A subscriber drops its keys.
 * @returns {Promise<System>}
 */
async function redis() {
  const client = new (await import("ioredis")).Redis(Number(process.env.REDIS_PORT), "127.0.0.1");
  let allReceived;
  let cache;
  let invalidations;
  async function list(prefix) {
    const bodies = Object.entries(await client.hgetallBuffer(prefix));
    return new Map(bodies.map(([key, body]) => [key, decode(body)])).size;
  }
  return {
    publish: (topic, data) => client.publish(topic, encode(data)),
    burst(topic, data, count) {
      const pipeline = client.pipeline();
      while (count--) pipeline.publish(topic, encode(data));
      return pipeline.exec();
    },
    async subscribe(topic, _, count) {
      const channel = client.duplicate();
      await channel.subscribe(topic);
      allReceived = new Promise((resolve) => {
        channel.on("messageBuffer", (_, body) => {
          decode(body);
          if (--count === 0) resolve(channel.disconnect());
        });
      });
    },
    receive: () => allReceived,
    async replay(topic, count) {
      const events = (await client.xrange(topic, "-", "+")).map(([, fields]) => JSON.parse(fields[1]));
      assert.equal(events.length, count);
    },
    set: (key, data) => client.set(key, encode(data)),
    get: async (key) => decode(await client.getBuffer(key)),
    list,
    watch: list,
    async openCache(topic) {
      const { LRUCache } = await import("lru-cache");
      cache = new LRUCache({ max: 10_000, ttl: 3_600_000, fetchMethod: async (key) => key });
      invalidations?.disconnect();
      invalidations = client.duplicate().on("message", (_, key) => cache.delete(key));
      await invalidations.subscribe(topic);
    },
    cached: (key) => cache.fetch(key),
    invalidate: (topic, key) => client.publish(topic, key),
  };
}

/** Calls that overlap share a pipeline, and writes share its WAIT. @returns {Promise<System>} */
async function replicatedRedis() {
  const { Redis } = await import("ioredis");
  const client = new Redis(Number(process.env.REDIS_PORT), "127.0.0.1", { enableAutoPipelining: true });
  let nextWait;
  function confirmed(write) {
    nextWait ??= new Promise((resolve) => {
      process.nextTick(() => {
        nextWait = undefined;
        resolve(client.wait(1, 0));
      });
    });
    return Promise.all([write, nextWait]);
  }
  return {
    publish: (topic, data) => confirmed(client.xadd(topic, "*", "data", encode(data))),
    set: (key, data) => confirmed(client.set(key, encode(data))),
    get: async (key) => JSON.parse(await client.get(key)),
    async follow(address, job, take) {
      const own = new Redis(address.url);
      await own.ping();
      const lastIds = new Map(below(job).map((topic) => [topic, "0"]));
      async function read() {
        for (;;) {
          const streams = await own.xread("COUNT", 1000, "BLOCK", 0, "STREAMS", ...lastIds.keys(), ...lastIds.values());
          for (const [topic, messages] of streams) {
            for (const [, fields] of messages) if (take(JSON.parse(fields[1]))) return;
            lastIds.set(topic, messages.at(-1)[0]);
          }
        }
      }
      return { read, close: () => own.disconnect() };
    },
  };
}

/** `publish` waits for JetStream's answer. Bursts and subscriptions use core NATS. @returns {Promise<System>} */
async function nats() {
  const { connect } = await import("@nats-io/transport-node");
  const client = await connect({ servers: `127.0.0.1:${process.env.NATS_PORT}` });
  const { jetstream } = await import("@nats-io/jetstream");
  const stream = jetstream(client, { timeout: 30_000 });
  const bucket = await new (await import("@nats-io/kv")).Kvm(stream).open("values", { allow_direct: true });
  let subscription;
  return {
    publish: (topic, data) => stream.publish(`stored.${topic}`, encode(data)),
    burst(topic, data, count) {
      while (count--) client.publish(`plain.${topic}`, encode(data));
      return client.flush();
    },
    subscribe(topic) {
      subscription = client.subscribe(`*.${topic}`);
      return client.flush();
    },
    async receive(count) {
      for await (const message of subscription) {
        decode(message.data);
        if (--count === 0) break;
      }
    },
    set: (key, data) => bucket.put(key, encode(data)),
    get: async (key) => decode((await bucket.get(key)).value),
    async watch(prefix) {
      const values = new Map();
      for await (const entry of await bucket.watch({ key: `${prefix}.>` })) {
        values.set(entry.key, decode(entry.value));
        if (entry.delta === 0) break;
      }
      return values.size;
    },
    // The topics are new, so a consumer of all their messages serves both a replay and a live subscriber.
    async follow(address, job, take) {
      const own = await connect({ servers: address.url });
      const consumers = jetstream(own, { timeout: 30_000 }).consumers;
      const consumer = await consumers.get("stored", { filter_subjects: `stored.${job.name}.*` });
      const complete = Promise.withResolvers();
      function callback(message) {
        if (take(message.json())) complete.resolve();
      }
      const messages = await consumer.consume({ max_messages: 2000, callback });
      async function close() {
        await messages.close();
        await consumer.delete();
        await own.close();
      }
      return { read: () => complete.promise, close };
    },
  };
}

/** @param {{ count: number, lanes: number }} job @param {(number: number) => Promise<unknown>} call */
function repeat({ count, lanes }, call) {
  async function lane(_, first) {
    for (let number = first; number < count; number += lanes) await call(number);
  }
  return Promise.all(Array.from({ length: lanes }, lane));
}

/** @type {Follower[]} */
const followers = [];

/** The jobs of calls.py. @param {System} system @param {Job} job @param {Buffer} padding */
function callJobs(system, job, padding) {
  function numberOf(record) {
    assert.equal(record.pad.length, padding.length);
    return record.n;
  }
  /** Returns a function that checks each message, and reports whether it was the last. */
  function tally() {
    const seen = new Uint8Array(job.count);
    let missing = job.count;
    return (record) => {
      assert.equal(seen[numberOf(record)]++, 0);
      return --missing === 0;
    };
  }
  function writeEach(write) {
    const names = below(job);
    const pad = padding.toString();
    return repeat(job, (n) => write(names[n % job.keys], { n, pad }));
  }
  return {
    "get-each"() {
      const keys = below(job);
      return repeat(job, async (n) => assert.equal(numberOf(await system.get(keys[n % job.keys])), n % job.keys));
    },
    "set-each": () => writeEach(system.set),
    "publish-each": () => writeEach(system.publish),
    async "publisher-each"() {
      const publishers = new Map(below(job).map((topic) => [topic, system.publisher(topic)]));
      await writeEach((topic, data) => publishers.get(topic).publish(data));
      for (const publisher of publishers.values()) await publisher.close();
    },
    async follow() {
      for (const address of job.addresses) followers.push(await system.follow(address, job, tally()));
    },
    collect: () => Promise.all(followers.map((follower) => follower.read())),
    unfollow: () => Promise.all(followers.splice(0).map((follower) => follower.close())),
  };
}

/** @param {System} system @param {Job} job @param {unknown} data */
function run(system, job, data) {
  const { op, name, count, keys } = job;
  const readAll = async () => assert.equal(await system[op](name), keys);
  const jobs = {
    publish: () => repeat(job, () => system.publish(name, data)),
    burst: () => system.burst(name, data, count),
    subscribe: () => system.subscribe(name, undefined, count),
    receive: () => system.receive(count),
    replay: () => system.replay(name, count),
    set: () => repeat(job, () => system.set(name, data)),
    get: () => repeat(job, () => system.get(name)),
    list: () => repeat(job, readAll),
    watch: () => repeat(job, readAll),
    "open-cache": () => system.openCache(name),
    miss: () => repeat(job, (number) => system.cached(String(number))),
    invalidate: () => repeat(job, () => system.invalidate(name, "7")),
    ...callJobs(system, job, data),
  };
  return jobs[op]();
}

/** @type {Record<string, System>} */
const systems = {};
/** The first round of a row reads its file, and doesn't count. @type {Record<string, unknown>} */
const data = {};
for await (const line of createInterface({ input: process.stdin })) {
  /** @type {Job} */
  const job = JSON.parse(line);
  systems[job.system] ??= await { overlay, redis, "replicated-redis": replicatedRedis, nats }[job.system]();
  data[job.file] ??= decode(readFileSync(job.file));
  await run(systems[job.system], job, data[job.file]);
  console.log();
}
