// The options of a call, and a check of all options at run time, for callers that have no type checker.

export interface CallOptions {
  /** For how many milliseconds the call goes on trying: by default 30,000, and 5,000 for `get` and `list`. */
  timeout?: number;
  /** Ends the call with an `OverlayError`, whose `cause` is the signal's reason. */
  signal?: AbortSignal;
}

const TYPES = {
  after: "string",
  loadMany: "function",
  maxEntries: "number",
  onChange: "function",
  requireRelay: "boolean",
  sender: "string",
  signal: "object",
  since: "number",
  timeout: "number",
  token: "string",
  tokenFile: "string",
  traceparent: "string",
  ttl: "number",
  url: "string",
};

/** The names of `CallOptions`. */
export const CALL = ["timeout", "signal"] as const;

/** Throws a TypeError unless `options` is an object with only these names. It never shows a value, such as a token. */
export function checkOptions(options: object, names: readonly (keyof typeof TYPES)[], advice = ""): void {
  const form = () => `{ ${names.join(", ")} }`;
  // Unlike `typeof`, this also tells an array, a URL or a signal from options.
  if (Object.prototype.toString.call(options) !== "[object Object]") {
    throw new TypeError(`${advice}pass options as an object: ${form()}`);
  }
  for (const [key, value] of Object.entries(options)) {
    const name = names.find((name) => name === key);
    if (!name) throw new TypeError(`there is no option ${key}: choose from ${form()}`);
    if (value !== undefined && value !== null && typeof value !== TYPES[name]) {
      throw new TypeError(`the option ${name} must have the type ${TYPES[name]}, not ${typeof value}`);
    }
  }
}
