// Uses all that version 0.10.0 exports. Its argument is a name for its topics and keys.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import * as overlay from "@rustyonions/overlay";
import {
  type Answer,
  type Cache,
  type CacheOptions,
  type CallOptions,
  Client,
  type ClientOptions,
  type Gap,
  type Listing,
  type Message,
  OverlayError,
  type Publisher,
  type PublisherOptions,
  type PublishOptions,
  type SetOptions,
  type SubscribeOptions,
  type Subscription,
  type Value,
  type Watch,
  type WatchOptions,
} from "@rustyonions/overlay";

const name = process.argv[2];
const traceparent = `00-${"1".repeat(32)}-${"2".repeat(16)}-01`;
const call: CallOptions = { timeout: 60_000, signal: new AbortController().signal };

async function until(condition: () => unknown): Promise<void> {
  while (!(await condition())) await sleep(20);
}

async function nextMessage(subscription: Subscription): Promise<Message> {
  const event: Message | Gap | undefined = (await subscription[Symbol.asyncIterator]().next()).value ?? undefined;
  assert(event?.type === "message");
  return event;
}

/** People build these in their own tests, so no type may require more. */
function records(): void {
  const events: (Message | Gap)[] = [
    { type: "message", topic: "a", data: 1, id: "b" },
    { type: "gap", missed: 3 },
    { type: "gap", topic: "a", missed: 3 },
  ];
  for (const event of events) {
    if (event.type === "message") continue;
    const gap: { topic?: string; missed: number } = event;
    assert.equal(gap.missed, 3);
  }
  const value: Value = { data: 1, version: "1" };
  const answer: Answer = { value: undefined, current: false };
  const listing: Listing = { values: new Map([["a", value]]), current: answer.current, remembersSince: undefined };
  const error = new OverlayError("late", 504, true, { cause: listing });
  assert(error instanceof Error);
  assert.deepEqual([error.detail, error.status, error.maybeAccepted, error.cause], ["late", 504, true, listing]);
  assert.equal(new OverlayError("late").name satisfies "OverlayError", "OverlayError");
  assert.equal(overlay.Client, Client);
}

async function clients(): Promise<void> {
  const { OVERLAY_URL: url, OVERLAY_TOKEN_FILE: tokenFile = "" } = process.env;
  const choices: ClientOptions[] = [{ url, tokenFile }, { token: readFileSync(tokenFile, "utf8") }];
  for (const options of choices) {
    const client = new Client(options);
    await client.publish(name, null);
    await client.close();
  }

  const refused = new Client({ token: "wrong" });
  const error: unknown = await refused.publish(name, 1).catch((error: unknown) => error);
  assert(error instanceof OverlayError);
  const members: { status?: number; detail: string; maybeAccepted: boolean } = error;
  assert.deepEqual([members.status, members.maybeAccepted], [401, false]);
  assert(members.detail && error.message.includes(members.detail));
  await assert.rejects(refused.get(name, { signal: AbortSignal.abort("why") }), { name: "OverlayError", cause: "why" });
  await refused.close();
}

async function messages(client: Client): Promise<void> {
  const topic = `${name}.orders`;
  const topics: readonly string[] = [`${name}.*`, `${name}-other`];
  const subscription = await client.subscribe(topics);
  const options: PublishOptions = { sender: "shop", traceparent, timeout: call.timeout, signal: call.signal };
  const id: string = await client.publish(topic, { order: 7 }, options);
  const first: Message = { type: "message", topic, data: { order: 7 }, id, sender: "shop", traceparent };
  assert.deepEqual(await nextMessage(subscription), first);
  const position: string = subscription.position;
  for (const data of ["text", Buffer.from([255])]) {
    await client.publish(topic, data);
    assert.deepEqual((await nextMessage(subscription)).data, data);
  }
  while (!(subscription.current satisfies boolean)) {
    await client.publish(topic, new Uint8Array([1]));
    await nextMessage(subscription);
  }
  subscription.close();
  for await (const event of subscription) assert.fail(event.type);

  const ending = new AbortController();
  const resume: SubscribeOptions = { after: position, timeout: call.timeout, signal: ending.signal };
  const resumed = await client.subscribe(topics, resume);
  assert.equal((await nextMessage(resumed)).data, "text");
  ending.abort();
  assert(!resumed.current);
  for await (const event of await client.subscribe(topic, { since: 600_000 })) {
    if (event.type === "gap") continue;
    assert.deepEqual(event, first);
    break;
  }
}

async function publishers(client: Client): Promise<void> {
  const topic = `${name}-events`;
  const events = [{ row: 1 }, "text", Buffer.from([255])];
  const subscription = await client.subscribe(topic);
  const options: PublisherOptions = { sender: "shop", timeout: 60_000 };
  const publisher: Publisher = client.publisher(topic, options);
  const ids: Promise<string>[] = events.map((event) => publisher.publish(event));
  await publisher.close();
  for (const [index, event] of events.entries()) {
    const { data, id, sender } = await nextMessage(subscription);
    assert.deepEqual([data, id, sender], [event, await ids[index], "shop"]);
  }
  await client.publisher(topic).publish(4);
  assert.equal((await nextMessage(subscription)).data, 4);
}

async function values(client: Client): Promise<void> {
  const key = `${name}/sale`;
  const keys: readonly string[] = [`${name}/*`, `${name}-other`];
  const options: SetOptions = { ttl: 3_600_000, timeout: call.timeout, signal: call.signal };
  const version: string = await client.set(key, { percent: 20 }, options);
  const value: Value = { data: { percent: 20 }, version };
  await until(async () => (await client.get(key)).value && (await client.get(key)).current);
  assert.deepEqual((await client.get(key, call)).value, value);
  await until(async () => (await client.list(keys, call)).current);
  const listing: Listing = await client.list(key);
  assert.deepEqual(listing.values, new Map([[key, value]]));
  assert(listing.remembersSince instanceof Date);

  const changes: [string, Value | undefined][] = [];
  const follow: WatchOptions = { onChange: async (...change) => changes.push(change), ...call };
  const watch: Watch = await client.watch(keys, follow);
  assert.deepEqual(changes, [[key, value]]);
  await until(() => watch.current && watch.get(key).current && watch.list().current);
  assert.deepEqual((watch.get(key) satisfies Answer).value, value);
  assert.deepEqual((watch.list() satisfies Listing).values, listing.values);
  assert((watch.remembersSince satisfies Date | undefined) instanceof Date);
  await client.delete(key, call);
  await until(() => changes.length === 2);
  assert.deepEqual(changes[1], [key, undefined]);
  await client.set(`${name}/brief`, "text", { ttl: 2_000 });
  await until(() => changes.some(([key, value]) => key === `${name}/brief` && !value));
  watch.close();
  assert(!watch.current);
  await client.set(key, Buffer.from([255]));
  await client.delete(key);
  // Closing the client must close this one, or the process would not end.
  await client.watch(key);
}

async function caches(client: Client): Promise<void> {
  const database: Record<string, number> = { tea: 3, milk: 1, sugar: 2 };
  let loads = 0;

  function load(key: string): number {
    loads++;
    return database[key];
  }

  async function isCached(cache: Cache<number>, keys: readonly string[]): Promise<boolean> {
    loads = 0;
    const prices: number[] = await Promise.all(keys.map((key) => cache.get(key).then((price) => price)));
    return loads === 0 && keys.every((key, index) => prices[index] === database[key]);
  }

  const topic = `${name}-prices`;
  const keys: readonly string[] = ["tea", "milk"];
  const options: CacheOptions = { maxEntries: 2, ttl: 3_600_000 };
  const here: Cache<number> = client.cache(topic, load, options);
  const there = client.cache<number>(topic, async (key) => load(key));
  await until(async () => here.current && (await isCached(here, keys)) && (await isCached(there, keys)));
  Object.assign(database, { tea: 4, milk: 5 });
  await here.invalidate("tea");
  assert.equal(await here.get("tea"), 4);
  await here.invalidate(keys, call);
  await until(() => isCached(there, keys));
  await here.invalidate([]);
  for (let round = 0; round < 2; round++) assert(!(await isCached(here, Object.keys(database))));
  there.close();
  assert(!there.current);
  assert(!(await isCached(there, keys)));
}

records();
await clients();
const client = new Client();
await messages(client);
await publishers(client);
await values(client);
await caches(client);
await client.close();
console.log("done");
