// JSON in which integers beyond 2^53, such as 64-bit ids, are exact.
//
// Such an integer is a BigInt. A number of that size is written with an exponent, so that it is read as a number again.

/** TypeScript has no types for it yet. */
const { rawJSON } = JSON as unknown as { rawJSON: (text: string) => unknown };

/** Not every reader takes a number beyond the range of a double. */
const BIGINT_LIMIT = 10n ** 308n;

/** A reviver slows parsing down several times, so only a text that needs one is parsed again. */
export function parseJson(text: string): unknown {
  const data: unknown = JSON.parse(text);
  return hasLargeNumber(data) && /(?<![.\d])\d{16,}(?![.\deE])/.test(text) ? JSON.parse(text, reviveInteger) : data;
}

function isLarge(value: number): boolean {
  return Math.abs(value) > Number.MAX_SAFE_INTEGER;
}

function hasLargeNumber(data: unknown): boolean {
  // A value may have more levels than the call stack.
  const pending: object[] = [];
  const check = (member: unknown) => {
    if (typeof member === "object" && member !== null) pending.push(member);
    return typeof member === "number" && isLarge(member);
  };
  if (check(data)) return true;
  for (let item = pending.pop(); item; item = pending.pop()) {
    if (Array.isArray(item)) {
      if (item.some(check)) return true;
    } else {
      // Unlike `Object.values`, this allocates nothing.
      for (const name in item) if (check((item as Record<string, unknown>)[name])) return true;
    }
  }
  return false;
}

function reviveInteger(_key: string, value: unknown, context?: { source?: string }): unknown {
  if (typeof value !== "number" || !isLarge(value)) return value;
  const source = context?.source ?? "";
  return /^-?\d+$/.test(source) ? BigInt(source) : value;
}

/** What a replacer of `JSON.stringify` returns for a value, so that `parseJson` gives it back. */
export function exactly(value: unknown): unknown {
  if (typeof value === "number" && isLarge(value) && Number.isFinite(value)) return rawJSON(value.toExponential());
  if (typeof value !== "bigint") return value;
  if (value >= BIGINT_LIMIT || value <= -BIGINT_LIMIT)
    throw new TypeError("a number in JSON may have at most 308 digits");
  return rawJSON(value.toString());
}

/** Freezes parsed JSON at all its levels. */
export function freeze(data: unknown): void {
  const pending = typeof data === "object" && data !== null ? [data] : [];
  for (let item = pending.pop(); item; item = pending.pop()) {
    for (const member of Array.isArray(item) ? item : Object.values(item)) {
      if (typeof member === "object" && member !== null) pending.push(member as object);
    }
    Object.freeze(item);
  }
}
