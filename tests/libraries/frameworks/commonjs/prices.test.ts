import { Client, OverlayError } from "@rustyonions/overlay";
import { Prices } from "./prices";

jest.setTimeout(60_000);

const clients: Client[] = [];

function closedAfterwards(client: Client): Client {
  clients.push(client);
  return client;
}

afterEach(async () => {
  for (const client of clients.splice(0)) await client.close();
  jest.useRealTimers();
});

async function changeReachesTheOtherReplica(): Promise<void> {
  // Nobody closes this client, and Jest must end anyway.
  const client = Client.inMemory();
  const database = new Map([["tea", 3]]);
  const here = new Prices(client, database);
  const there = new Prices(client, database);
  await there.cache.get("tea");
  expect(await there.cache.get("tea")).toBe(3);
  await here.change("tea", 4);
  expect(await there.cache.get("tea")).toBe(4);
  expect(there.cache.stats).toEqual({ hits: 1, misses: 2, bypassed: 0 });
}

test("a change reaches another replica without a sidecar", changeReachesTheOtherReplica);

test("it also does with fake timers", async () => {
  jest.useFakeTimers();
  await changeReachesTheOtherReplica();
});

test("a change reaches another replica through the sidecar", async () => {
  const database = new Map([["tea", 3]]);
  const here = new Prices(closedAfterwards(new Client()), database);
  const there = new Prices(closedAfterwards(new Client()), database);
  await there.cache.waitUntilCurrent();
  while (there.cache.stats.hits === 0) {
    await there.cache.get("tea");
    await new Promise(setImmediate);
  }
  await here.change("tea", 4);
  while ((await there.cache.get("tea")) !== 4) await new Promise(setImmediate);
});

// Jest gives a test other classes than Node.js's own modules have.
test("bytes and JSON keep their form", async () => {
  const client = closedAfterwards(new Client());
  const subscription = await client.subscribe("jest");
  const events = subscription[Symbol.asyncIterator]();
  await client.publish("jest", { order: [7] });
  expect((await events.next()).value).toMatchObject({ data: { order: [7] } });
  for (const bytes of [new Uint8Array([255]).buffer, Buffer.alloc(1, 255), Buffer.alloc(1, 255).buffer]) {
    await client.publish("jest", bytes);
    expect((await events.next()).value).toMatchObject({ data: Buffer.from([255]) });
  }
});

test("a refusal is an OverlayError", async () => {
  const client = closedAfterwards(new Client({ token: "wrong" }));
  await expect(client.publish("jest", 1)).rejects.toThrow(OverlayError);
});
