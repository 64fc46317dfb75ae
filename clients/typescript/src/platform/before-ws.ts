/** Import this before `ws`, so that `ws` also works in a bundle. */

import Module from "node:module";

// Bundlers such as that of Next.js replace the missing addon `bufferutil` with an empty module, and `ws` then fails to
// send messages.
const before = process.env.WS_NO_BUFFER_UTIL;
process.env.WS_NO_BUFFER_UTIL = "1";

// `ws` loads the modules of Node.js with `require`. An ESM bundle of esbuild has none, and looks for a global one.
const lacksRequire = !("require" in globalThis);
if (lacksRequire) globalThis.require = Module.createRequire(process.execPath);

/** Call this when `ws` is loaded. */
export function restoreEnvironment(): void {
  if (before === undefined) delete process.env.WS_NO_BUFFER_UTIL;
  else process.env.WS_NO_BUFFER_UTIL = before;
  if (lacksRequire) Reflect.deleteProperty(globalThis, "require");
}
