/** Turns error responses into typed errors. */

import {
  AccessDenied,
  AgentUnreachable,
  Compacted,
  CompareFailed,
  Conflict,
  Full,
  InvalidRequest,
  LeaseLost,
  Locked,
  NotConfigured,
  NotFound,
  NotOwner,
  OutcomeUnknown,
  PlanExceeded,
  SidecarError,
  TooLarge,
  Unavailable,
  WaitOver,
} from "./errors.js";

const BY_CODE = new Map<string, typeof SidecarError>([
  ...["no_leader", "not_ready", "read_only", "too_stale", "stopped", "busy"].map((code) => [code, Unavailable] as const),
  ["compare_failed", CompareFailed],
  ["locked", Locked],
  ["compacted", Compacted],
  ["lease_not_found", LeaseLost],
  ["not_found", NotFound],
  ["unknown_namespace", NotConfigured],
  ["not_owner", NotOwner],
  ["conflict", Conflict],
  ["waiting", WaitOver],
  ["too_large", TooLarge],
  ["full", Full],
  ["plan_exceeded", PlanExceeded],
]);
const BY_STATUS: Record<number, typeof SidecarError> = {
  400: InvalidRequest,
  401: AccessDenied,
  403: AccessDenied,
  404: NotFound,
  405: InvalidRequest,
  408: Unavailable,
  409: Conflict,
  412: CompareFailed,
  413: TooLarge,
  421: InvalidRequest,
  422: InvalidRequest,
  429: Unavailable,
  502: OutcomeUnknown, // from a proxy in front of the browser listener
  503: Unavailable,
  504: OutcomeUnknown,
  507: Full,
};

export function errorOf(status: number, body: string): SidecarError {
  let fields: Record<string, unknown> = {};
  try {
    fields = { ...(JSON.parse(body) as object) };
  } catch {
    // A proxy's error page.
  }
  // The routes of `completions` use OpenAI's format, in which `error` is an object.
  const reported = (fields.error as { code?: unknown } | null | undefined)?.code ?? fields.error;
  const code = typeof reported === "string" ? reported : `http_${status}`;
  const detail = typeof fields.detail === "string" ? fields.detail : `the agent responded with ${status} ${code}`;
  if (code === "not_found" && detail.startsWith("no /v1/")) {
    return new NotConfigured(`${detail}; is the feature enabled in the agent's configuration?`, code, status, fields);
  }
  const kind = status === 504 && fields.applied === "no" ? Unavailable : (BY_CODE.get(code) ?? BY_STATUS[status] ?? SidecarError);
  return new kind(detail, code, status, fields);
}

/** Whether the same call may succeed later. */
export function isTransient(error: unknown): boolean {
  return error instanceof AgentUnreachable || error instanceof Unavailable || error instanceof OutcomeUnknown;
}

/** Whether a watch that has worked before should try again. */
export function mayPass(error: unknown): boolean {
  return isTransient(error) || (error instanceof SidecarError && error.status === 500);
}

/** Whether the response to a watch is a page or an error of ours. A load balancer without a backend may send anything. */
export function isFromAgent(status: number, readBody: () => object): boolean {
  try {
    const fields = readBody();
    return status === 200 ? "cursor" in fields || "sequence" in fields : "error" in fields && "detail" in fields;
  } catch {
    return false;
  }
}
