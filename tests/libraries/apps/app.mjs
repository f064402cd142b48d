// The application of the suite, with the library for Node.js. tests/libraries/app.py describes its commands.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { Client, OverlayError } from "@rustyonions/overlay";

const open = {};
const loads = new Map();
let loadCount = 0;
let receipts = [];
let pause = 0;
let inLastLoader;
// One for each command, by its id.
const abortControllers = new Map();
// The id of the command that is running.
const caller = new AsyncLocalStorage();

const withNumbers = (_, item) => {
  if (typeof item === "bigint") return JSON.rawJSON(String(item));
  // The suite reads a number with an exponent as a float.
  return typeof item === "number" && Math.abs(item) >= 2 ** 53 ? JSON.rawJSON(item.toExponential()) : item;
};
const withBigInts = (_, item, { source }) =>
  typeof item === "number" && !Number.isSafeInteger(item) && /^-?\d+$/.test(source) ? BigInt(source) : item;
const send = (members) => console.log(JSON.stringify(members, withNumbers));
const ms = (seconds) => (seconds === undefined ? undefined : seconds * 1000);
const limits = (timeout) => ({ timeout: ms(timeout), signal: abortControllers.get(caller.getStore()).signal });
const encode = (data) => (Buffer.isBuffer(data) ? { $bytes: data.toString("hex") } : data);
const value = (value) =>
  value ? { data: encode(value.data), version: value.version, content_type: value.contentType } : null;
const answer = (answer) => ({ value: value(answer.value), current: answer.current });

function decode(data) {
  if (data?.$bytes !== undefined) return Buffer.from(data.$bytes, "hex");
  return data?.$invalid ? [{ nan: NaN, surrogate: "\ud800", huge: 10n ** 400n }[data.$invalid]] : data;
}

function failure(error) {
  const text = inspect(error, { depth: null });
  if (!(error instanceof OverlayError)) {
    return { error: { invalid: error instanceof TypeError || error instanceof RangeError, text } };
  }
  return { error: { status: error.status ?? null, detail: error.detail, maybe: error.maybeAccepted, text } };
}

const outcome = (call) => (async () => call())().then((result) => ({ result: result ?? null }), failure);

function listing({ values, current, remembersSince }) {
  const entries = [...values].map(([key, each]) => [key, value(each)]);
  return { values: Object.fromEntries(entries), current, remembers_since: remembersSince?.getTime() ?? null };
}

/** `what` has a `key`, or several `keys`. */
async function askSuite(what) {
  const number = loadCount++;
  send({ load: number, ...what, caller: caller.getStore() ?? null });
  const answer = await new Promise((resolve) => loads.set(number, resolve));
  if (answer.how === "fail") throw new Error("no such row");
  // The reason of a rejection may be anything.
  return answer.how === "panic" ? Promise.reject(undefined) : answer;
}

async function load(key) {
  const { value, how } = await askSuite({ key });
  if (how === "nest") return open.inner.get(key);
  return how === "reenter" ? open.cache.get(key) : value;
}

function outerLoad(key) {
  inLastLoader = AsyncLocalStorage.snapshot();
  return load(key);
}

async function loadMany(keys) {
  const { values, how } = await askSuite({ keys });
  return how === "nest" ? open.inner.getMany(keys) : new Map(Object.entries(values));
}

async function onChange(key, value) {
  send({ change: key, exists: !!value });
  if (value?.data === "panic") return Promise.reject(undefined);
  if (pause) await sleep(pause);
}

/** Tries to change all that can be reached from an object. */
function spoil(item) {
  if (Buffer.isBuffer(item)) return void item.fill(0);
  if (typeof item !== "object" || item === null) return;
  for (const [name, member] of Object.entries(item)) {
    spoil(member);
    Reflect.set(item, name, "spoiled");
  }
  Reflect.set(item, Array.isArray(item) ? item.length : "added", "spoiled");
}

const commands = {
  connect({ url, token }) {
    open.client = new Client({ url, token });
    return inspect(open.client, { depth: null, showHidden: true });
  },
  connect_in_memory() {
    open.client = Client.inMemory();
  },
  close: ({ what }) => open[what].close(),
  close_and_exit: () => open.client.close().finally(() => process.exit(0)),
  cancel: ({ call }) => abortControllers.get(call).abort(),
  set_pause({ seconds }) {
    pause = ms(seconds);
  },
  /** Each turn of the loop takes long, as in a server under load. */
  async stay_busy() {
    for (;;) {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 200);
      await new Promise((resolve) => setImmediate(resolve));
    }
  },
  together: ({ calls }) => Promise.all(calls.map((command) => commands[command.op](command))),
  publish: ({ topic, data, timeout, sender, traceparent }) =>
    open.client.publish(topic, decode(data), { sender, traceparent, ...limits(timeout) }),
  open_publisher({ topic, sender, timeout }) {
    open.publisher = open.client.publisher(topic, { sender, timeout: ms(timeout) });
    receipts = [];
  },
  enqueue({ events }) {
    for (const data of events) receipts.push(outcome(() => open.publisher.publish(decode(data))));
  },
  queued: () => receipts.length,
  results: () => Promise.all(receipts),
  async subscribe({ topics, since, after }) {
    open.subscription = await open.client.subscribe(topics, { since: ms(since), after, ...limits() });
  },
  async next({ count }) {
    const { subscription } = open;
    const iterator = subscription[Symbol.asyncIterator]();
    const events = [];
    while (events.length < count) {
      const { value: event, done } = await iterator.next();
      if (done) break;
      const state = { current: subscription.current, position: subscription.position };
      const { topic, data, id, sender = null, traceparent = null } = event;
      const members = event.type === "gap" ? { gap: true } : { topic, data: encode(data), id, sender, traceparent };
      events.push({ ...members, ...state });
    }
    return events;
  },
  async discard_events() {
    for await (const event of open.subscription) void event;
  },
  async end_iterator() {
    await open.subscription[Symbol.asyncIterator]().return();
  },
  is_current: ({ what }) => open[what].current,
  reason: ({ what = "subscription" }) => open[what].reason ?? null,
  wait_until_current: ({ what, timeout }) => open[what].waitUntilCurrent(limits(timeout)),
  get: async ({ key, timeout }) => answer(await open.client.get(key, limits(timeout))),
  set: ({ key, data, ttl, timeout }) => open.client.set(key, decode(data), { ttl: ms(ttl), timeout: ms(timeout) }),
  delete: ({ key, timeout }) => open.client.delete(key, { timeout: ms(timeout) }),
  list: async ({ keys, timeout }) => listing(await open.client.list(keys, { timeout: ms(timeout) })),
  async open_watch({ keys }) {
    open.watch = await open.client.watch(keys, { onChange });
  },
  async spoil_watch({ key }) {
    const values = {};
    open.watch = await open.client.watch(key, { onChange: (_, value) => (values.callback = value) });
    values.get = open.watch.get(key).value;
    values.list = open.watch.list().values.get(key);
    for (const each of Object.values(values)) {
      each.expires.setTime(0);
      spoil(each);
    }
    return Object.keys(values);
  },
  shares_memory: ({ key }) => open.watch.get(key).value.data === open.watch.get(key).value.data,
  watched: () => listing(open.watch.list()),
  watched_key: ({ key }) => answer(open.watch.get(key)),
  async ends({ key }) {
    const { client, watch } = open;
    const found = [(await client.get(key)).value, (await client.list(key)).values.get(key), watch.get(key).value];
    return found.map(({ expires }) => (expires ? expires.getTime() / 1000 : null));
  },
  open_cache({ topic, what = "cache", max_entries: maxEntries, ttl, require_relay: requireRelay, has_load_many }) {
    const options = { maxEntries, ttl: ms(ttl), requireRelay, loadMany: has_load_many ? loadMany : undefined };
    open[what] = open.client.cache(topic, what === "cache" ? outerLoad : load, options);
  },
  cached: ({ key, what = "cache" }) => open[what].get(key),
  cached_many: async ({ keys }) => Object.fromEntries(await open.cache.getMany(keys)),
  cached_in_last_loader: ({ key }) => inLastLoader(() => open.inner.get(key)),
  set_current: ({ is_current }) => open.client.setCurrent(is_current),
  async read_while({ key, value }) {
    let lastRead = null;
    for (;;) {
      const began = Date.now() / 1000;
      if ((await open.cache.get(key)) !== value) return lastRead;
      lastRead = began;
    }
  },
  invalidate: ({ keys, timeout }) => open.cache.invalidate(keys.length === 1 ? keys[0] : keys, limits(timeout)),
  clear: ({ timeout }) => open.cache.clear(limits(timeout)),
  stats({ what = "cache" }) {
    const { stats } = open[what];
    const { unsentKeys, ...logged } = JSON.parse(JSON.stringify(stats));
    assert.equal(inspect(stats), inspect({ ...logged, unsentKeys }));
    assert.equal(stats.unsentKeys, unsentKeys);
    return { ...logged, unsent_keys: unsentKeys };
  },
  loaded({ load, ...answer }) {
    loads.get(load)(answer);
    loads.delete(load);
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  for (const command of [JSON.parse(line, withBigInts)].flat()) {
    abortControllers.set(command.id, new AbortController());
    outcome(() => caller.run(command.id, commands[command.op], command)).then((members) =>
      send({ id: command.id, ...members }),
    );
  }
}
