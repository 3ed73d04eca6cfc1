/** Errors, grouped by what the caller should do. They match those of the Python SDK. */

export class SidecarError extends Error {
  /**
   * @param code The agent's error code.
   * @param status The HTTP status, or 0 if there was no response.
   * @param fields The error response, such as the `holder` of a lock or the `current` item of a failed comparison.
   */
  constructor(
    readonly detail: string,
    readonly code = "",
    readonly status = 0,
    readonly fields: Readonly<Record<string, unknown>> = {},
  ) {
    super(code ? `${detail} [${code}]` : detail);
    this.name = new.target.name;
  }
}

/** The client could not connect to the agent before the timeout. */
export class AgentUnreachable extends SidecarError {}
/** The agent could not serve the call before the timeout. The call had no effect. */
export class Unavailable extends SidecarError {}
/** No response arrived in time. The write may have been applied, or may be applied later: read the state before retrying. */
export class OutcomeUnknown extends SidecarError {}
/** The request was rejected. Retrying it unchanged will fail again. */
export class InvalidRequest extends SidecarError {}
/** The credentials are missing or invalid (status 401), or lack the right (403). */
export class AccessDenied extends InvalidRequest {}
/** A name, value or request exceeds its size limit. */
export class TooLarge extends InvalidRequest {}
export class NotFound extends SidecarError {}
/** The feature is not enabled on this agent. */
export class NotConfigured extends NotFound {}
/** The lease expired or was revoked. Its keys are deleted and its locks released. */
export class LeaseLost extends SidecarError {}
/** The lock was lost or can no longer be confirmed. Stop the work it protects. */
export class LockLost extends LeaseLost {}
/** The condition of a write was false. */
export class CompareFailed extends SidecarError {}
/** Another client still held the lock when the wait ended. */
export class Locked extends SidecarError {}
/** The lock or the turn belongs to another client. */
export class NotOwner extends SidecarError {}
export class Conflict extends SidecarError {}
/** The wait ended first. */
export class WaitOver extends SidecarError {}
/** The requested history is no longer kept. Read the current state, then watch from there. */
export class Compacted extends SidecarError {}
/** The user's plan is used up. The turn was not stored. */
export class PlanExceeded extends SidecarError {}
/** The store reached a limit. Delete some data, or raise the limit. */
export class Full extends SidecarError {}
