/** Checks the conditions of a write. */

import { InvalidRequest } from "./errors.js";

interface Conditions {
  if_match?: string;
  if_revision?: number;
  if_version?: number | string;
  if_absent?: boolean;
}

const COMPARISONS = ["if_match", "if_revision", "if_version"] as const;

/** If nothing was found, `if_match: found?.etag` would leave the write without a condition, and it would replace a concurrent one. */
export function checkConditions(options: Conditions): void {
  const given = COMPARISONS.filter((name) => name in options);
  const isConditional = options.if_absent || given.some((name) => options[name] != null);
  if (given[0] && !isConditional) {
    throw new InvalidRequest(`${given[0]}: found no value, expected one from a read; to create, pass if_absent`, "bad_request");
  }
}
