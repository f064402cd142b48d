// The heartbeats by which a relay vouches that it has passed on every change of a database.

/** A heartbeat counts for so many milliseconds. */
export const HEARTBEAT_LIFETIME = 5_000;

export function isHeartbeat(contentType = ""): boolean {
  return /^application\/vnd\.rustyonions\.overlay\.heartbeat\+json\s*(;|$)/i.test(contentType);
}
