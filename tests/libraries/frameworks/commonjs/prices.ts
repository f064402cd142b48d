// The code under test, which gets its client from outside.

import type { Cache, Client } from "@rustyonions/overlay";

export class Prices {
  readonly cache: Cache<number | undefined>;

  constructor(
    client: Client,
    private readonly database: Map<string, number>,
  ) {
    this.cache = client.cache("commonjs", (key) => database.get(key), { ttl: 3_600_000 });
  }

  async change(key: string, price: number): Promise<void> {
    this.database.set(key, price);
    await this.cache.invalidate(key);
  }
}
