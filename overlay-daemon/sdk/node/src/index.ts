// Messages, values and caches of an overlay mesh, through its sidecar. Begin with `Client`.
// The manual is overlay-daemon/docs/libraries.md.

export type { Cache, CacheOptions, CacheStats } from "./cache.js";
export { Client, type PublishOptions, type SetOptions } from "./client.js";
export { OverlayError } from "./error.js";
export type { CallOptions } from "./options.js";
export type { Publisher, PublisherOptions } from "./publisher.js";
export type { ClientOptions } from "./sidecar.js";
export type { Gap, Message, SubscribeOptions, Subscription } from "./subscription.js";
export type { Answer, Listing, Value } from "./values.js";
export type { Watch, WatchOptions } from "./watch.js";
