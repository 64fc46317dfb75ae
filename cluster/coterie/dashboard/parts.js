// The progress of a job that has parts.

import { number } from "./format.js";
import { meter } from "./ui.js";

/** @param {{state: string, parts?: Api.PartCounts | null}} job */
export const waitsForParts = ({ state, parts }) => state === "reserved" && Boolean(parts);

/**
 * Return the numbers of the parts of a job or a run, with a bar; nothing if it has none.
 * @param {{state: string, parts?: Api.PartCounts | null}} job
 */
export function partsProgress(job) {
  if (!job.parts) return null;
  const { total, done, failed, cancelled } = job.parts;
  const progress = `${number(done)} of ${number(total)}`;
  const texts = [
    waitsForParts(job) ? `waiting for parts, ${progress}` : `${progress} parts done`,
    failed && `${number(failed)} failed`,
    cancelled && `${number(cancelled)} cancelled`,
  ];
  return meter(done / total, texts.filter(Boolean).join(", "));
}
