// Messages, values and caches of an overlay mesh, through its sidecar. Begin with `Client`.
// The manual is overlay-daemon/docs/libraries.md.

export type { Cache, CacheOptions } from "./cache.js";
export { Client, type PublishOptions, type SetOptions } from "./client.js";
export type { Publisher, PublisherOptions } from "./publisher.js";
export { type CallOptions, type ClientOptions, OverlayError } from "./sidecar.js";
export type { Gap, Message, SubscribeOptions, Subscription } from "./subscription.js";
export type { Answer, Listing, Value, Watch, WatchOptions } from "./values.js";
