// Recognises repeated messages, by their topic, source and id.

import { hash } from "node:crypto";

/** Repeats are recognised among so many messages. */
const MAX_SEEN = 10_000;
/** A name of this length or more is stored as its hash, which has this length. So no other name can be taken for it. */
const HASH_LENGTH = 128;

/** The ids of one topic and source. A key that joins all three would cost as much as parsing the message. */
interface Origin {
  key: string;
  ids: Set<string>;
}

function shortened(name: string): string {
  return name.length < HASH_LENGTH ? name : hash("sha512", JSON.stringify(name), "hex");
}

/** The latest messages of a subscription. When it is full, it evicts the oldest. */
export class SeenSet {
  readonly #origins = new Map<string, Origin>();
  #latest?: { topic: string; source: string; origin: Origin };
  /** The messages in two rings. Finding the oldest in a set itself would slow down with each deletion. */
  readonly #ringOfIds: string[] = [];
  readonly #ringOfOrigins: Origin[] = [];
  #count = 0;

  /** Returns whether the message is new. */
  add(topic: string, source: string, id: string): boolean {
    const origin = this.#originOf(topic, source);
    const key = shortened(String(id));
    const sizeBefore = origin.ids.size;
    origin.ids.add(key);
    if (origin.ids.size === sizeBefore) return false;
    const slot = this.#count++ % MAX_SEEN;
    this.#evict(slot);
    this.#ringOfIds[slot] = key;
    this.#ringOfOrigins[slot] = origin;
    return true;
  }

  #originOf(topic: string, source: string): Origin {
    if (this.#latest?.topic === topic && this.#latest.source === source) return this.#latest.origin;
    const key = shortened(JSON.stringify([topic, source]));
    const origin = this.#origins.get(key) ?? { key, ids: new Set() };
    this.#origins.set(key, origin);
    this.#latest = { topic, source, origin };
    return origin;
  }

  #evict(slot: number): void {
    const origin = this.#ringOfOrigins[slot];
    origin?.ids.delete(this.#ringOfIds[slot] ?? "");
    if (origin?.ids.size === 0) this.#origins.delete(origin.key);
  }
}
