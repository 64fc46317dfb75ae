// The types of the API under the global name `Api`, for the JSDoc comments of the dashboard.

import type { Operations } from "../../clients/typescript/src/api.js";

export type * from "../../clients/typescript/src/api.js";
export as namespace Api;

/** The responses of reads, by their path. */
export type Reads = {
  [Each in Operations[keyof Operations] as Each["call"] extends `GET ${infer Path}` ? Path : never]: Each["response"];
};
