import { strictEqual } from "node:assert";
import { Client, OverlayError } from "@rustyonions/overlay";
import { Prices } from "./prices";

async function main(): Promise<void> {
  // tsc would turn a plain `import()` into `require`.
  const imported = await eval('import("@rustyonions/overlay")');
  strictEqual(imported.OverlayError, OverlayError, "a process has two copies of the package");

  const client = new Client();
  const prices = new Prices(client, new Map([["tea", 3]]));
  await prices.cache.get("tea");
  await prices.change("tea", 4);
  console.log(`the price is ${await prices.cache.get("tea")}`);
  await client.close();
}

void main();
