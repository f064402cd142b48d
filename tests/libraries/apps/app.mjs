// The application of the suite, with the library for Node.js. tests/libraries/app.py describes its commands.

import { createInterface } from "node:readline";
import { inspect } from "node:util";
import { Client, OverlayError } from "@rustyonions/overlay";

const open = {};
const loads = new Map();
let loadCount = 0;
let receipts = [];
let abortController;

const send = (members) => console.log(JSON.stringify(members));
const ms = (seconds) => (seconds === undefined ? undefined : seconds * 1000);
const encode = (data) => (Buffer.isBuffer(data) ? { $bytes: data.toString("hex") } : data);
const value = (value) => (value ? { data: encode(value.data), version: value.version } : null);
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

function load(key) {
  const number = loadCount++;
  send({ load: number, key });
  return new Promise((resolve, reject) => loads.set(number, { resolve, reject }));
}

const commands = {
  connect({ url, token }) {
    open.client = new Client({ url, token });
    abortController = new AbortController();
    return inspect(open.client, { depth: null, showHidden: true });
  },
  close: ({ what }) => open[what].close(),
  cancel: () => abortController.abort(),
  publish: ({ topic, data, timeout, sender, traceparent }) =>
    open.client.publish(topic, decode(data), {
      timeout: ms(timeout),
      sender,
      traceparent,
      signal: abortController.signal,
    }),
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
    open.subscription = await open.client.subscribe(topics, {
      since: ms(since),
      after,
      signal: abortController.signal,
    });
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
  is_current: ({ what }) => open[what].current,
  get: async ({ key, timeout }) => answer(await open.client.get(key, { timeout: ms(timeout) })),
  set: ({ key, data, ttl, timeout }) => open.client.set(key, decode(data), { ttl: ms(ttl), timeout: ms(timeout) }),
  delete: ({ key, timeout }) => open.client.delete(key, { timeout: ms(timeout) }),
  list: async ({ keys, timeout }) => listing(await open.client.list(keys, { timeout: ms(timeout) })),
  async open_watch({ keys }) {
    open.watch = await open.client.watch(keys, { onChange: (key, value) => send({ change: key, exists: !!value }) });
  },
  watched: () => listing(open.watch.list()),
  watched_key: ({ key }) => answer(open.watch.get(key)),
  open_cache({ topic, max_entries: maxEntries, ttl }) {
    open.cache = open.client.cache(topic, load, { maxEntries, ttl: ms(ttl) });
  },
  cached: ({ key }) => open.cache.get(key),
  invalidate: ({ key }) => open.cache.invalidate(key),
  loaded({ load, value }) {
    if (value === null) loads.get(load).reject(new Error("no such row"));
    else loads.get(load).resolve(value);
    loads.delete(load);
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line);
  outcome(() => commands[command.op](command)).then((members) => send({ id: command.id, ...members }));
}
