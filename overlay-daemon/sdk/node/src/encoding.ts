// Turns data and names into parts of a request.

import { types } from "node:util";
import { exactly } from "./json.js";

/** The content type of a JSON array whose items are separate events. */
export const PACK = "application/vnd.rustyonions.overlay.pack+json";

/** The sidecar delivers JSON as Base64 if it has more than 63 levels, and a pack is one of them. */
const MAX_DEPTH = 62;

export interface Content {
  type: string;
  bytes: Uint8Array;
}

export function isBinary(data: unknown): data is ArrayBufferView | ArrayBuffer {
  return ArrayBuffer.isView(data) || types.isArrayBuffer(data);
}

export function encode(data: unknown): Content {
  if (isBinary(data)) {
    const view = ArrayBuffer.isView(data) ? data : new Uint8Array(data);
    // A copy, since a retry must send the same bytes.
    const bytes = new Uint8Array(view.buffer, view.byteOffset, view.byteLength).slice();
    return { type: "application/octet-stream", bytes };
  }
  if (typeof data === "string") return { type: "text/plain; charset=utf-8", bytes: Buffer.from(wellFormed(data)) };
  return { type: "application/json", bytes: encodeJson(data) };
}

/** Throws a TypeError for data that would arrive changed, or that not every subscriber could read. */
export function encodeJson(data: unknown): Uint8Array {
  const depths = new Map<unknown, number>();
  const text: string | undefined = JSON.stringify(data, function (this: unknown, key, value: unknown) {
    wellFormed(key);
    if (typeof value === "string") wellFormed(value);
    if (typeof value === "number" && !Number.isFinite(value)) throw new TypeError(`JSON has no ${value}`);
    // Both would be sent as {}.
    if (value instanceof Set) throw new TypeError("JSON has no Set: pass [...set]");
    if (value instanceof Map) throw new TypeError("JSON has no Map: pass Object.fromEntries(map)");
    if (typeof value === "object" && value !== null) {
      const depth = (depths.get(this) ?? 0) + 1;
      if (depth > MAX_DEPTH) throw new TypeError(`JSON may have at most ${MAX_DEPTH} levels`);
      depths.set(value, depth);
    }
    return exactly(value);
  });
  if (text === undefined) throw new TypeError(`JSON has no ${typeof data}`);
  return Buffer.from(text);
}

export function wellFormed(text: string): string {
  if (!text.isWellFormed()) throw new TypeError("a string has half a surrogate pair");
  return text;
}

export function isJson(contentType: string): boolean {
  return contentType === "application/json" || /^[^;]*[/+]json\s*(;|$)/i.test(contentType);
}

/** Whether one of these names and prefixes covers a key or topic. */
export function matches(names: readonly string[], name: string): boolean {
  return names.some((each) => (each.endsWith("*") ? name.startsWith(each.slice(0, -1)) : name === each));
}

export function duration(milliseconds: number): string {
  return `${Math.ceil(milliseconds)}ms`;
}

/** A query that repeats one parameter. */
export function repeated(name: string, values: string | readonly string[]): URLSearchParams {
  const list = [values].flat();
  if (list.some((value) => typeof value !== "string")) {
    throw new TypeError(`a ${name} must be a string: pass several as an array`);
  }
  return new URLSearchParams(list.map((value): [string, string] => [name, value]));
}

export function messageHeaders(options: { sender?: string; traceparent?: string }): Record<string, string> {
  const headers: Record<string, string> = {};
  if (!options.sender && !options.traceparent) return headers;
  for (const [name, value] of Object.entries({ "overlay-sender": options.sender, traceparent: options.traceparent })) {
    if (!value) continue;
    if (/\p{Control}/u.test(value)) throw new TypeError(`${name} must not have control characters`);
    // Node.js sends one byte for each character.
    headers[name] = Buffer.from(value).toString("latin1");
  }
  return headers;
}
