/**
 * Import this before `ws`, so that `ws` does not load its optional addon `bufferutil`. Bundlers such as that of Next.js
 * replace a missing addon with an empty module, and `ws` then fails to send messages.
 */

const before = process.env.WS_NO_BUFFER_UTIL;
process.env.WS_NO_BUFFER_UTIL = "1";

/** Call this when `ws` is loaded. */
export function restoreEnvironment(): void {
  if (before === undefined) delete process.env.WS_NO_BUFFER_UTIL;
  else process.env.WS_NO_BUFFER_UTIL = before;
}
