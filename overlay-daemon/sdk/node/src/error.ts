// The library's error.

/** A request has failed. */
export class OverlayError extends Error {
  override readonly name = "OverlayError";

  constructor(
    /** What happened, usually in the sidecar's words. */
    readonly detail: string,
    /** The HTTP status, if the sidecar has answered. */
    readonly status?: number,
    /** If this is false, the write has had no effect. */
    readonly maybeAccepted = false,
    options?: { cause?: unknown },
  ) {
    const outcome = maybeAccepted ? " (the mesh may have accepted the write)" : "";
    super(`${status ? `${status}: ` : ""}${detail}${outcome}`, options);
  }
}

/** @internal */
export function describe(error: unknown): string {
  // Under Jest, the errors of Node.js itself are no instances of `Error`.
  if (!Error.isError(error)) return String(error);
  return error.message || ((error as NodeJS.ErrnoException).code ?? error.name);
}
