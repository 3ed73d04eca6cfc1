/** Tells the agent what a user's reply cannot store: its usage once it is deleted, and the model's error. */

import { segment } from "./encoding.js";
import { SidecarError } from "./errors.js";
import type { Call, Transport } from "./transport.js";

const ERROR_LENGTH_MAX = 4096;
const CAUSES_MAX = 8;

/** The providers' SDKs give their errors a `status`, and the AI SDK gives them a `statusCode`. */
interface ModelError {
  status?: unknown;
  statusCode?: unknown;
  message?: unknown;
  code?: unknown;
  responseBody?: unknown;
  cause?: unknown;
}

/** The innermost error with a status of 4xx, as the agent takes it. */
function clientError(error: unknown, depth = CAUSES_MAX): { status: number; error: string } | undefined {
  if (!error || !depth || error instanceof SidecarError) return undefined;
  const { statusCode, status = statusCode, message, code, responseBody, cause } = error as ModelError;
  const inner = clientError(cause, depth - 1);
  if (inner || typeof status !== "number" || status < 400 || status >= 500) return inner;
  const text = [message, code, responseBody].filter((part) => typeof part === "string").join(" ");
  return { status, error: text.slice(0, ERROR_LENGTH_MAX) };
}

/** A second attempt could count twice, so there is none after an unknown outcome. */
export async function addUsage(transport: Transport, user: string, call: Omit<Call, "method" | "path">): Promise<void> {
  await transport.json({ ...call, method: "POST", path: `/v1/users/${segment(user)}/usage`, idempotent: false });
}

/** A failure is only logged, since the reply has ended. */
export class ReplyReports {
  readonly #startedAt = Date.now() / 1000;

  constructor(
    private readonly transport: Transport,
    private readonly refusalPath: string,
    private readonly exchange: { user: string; conversation: string; reply: string },
  ) {}

  async reportUsage({ usage, model }: Record<string, unknown> = {}): Promise<void> {
    if (!usage) return;
    const json = { usage, model: typeof model === "string" ? model : undefined };
    try {
      await addUsage(this.transport, this.exchange.user, { json, started: this.#startedAt });
    } catch (error) {
      console.warn("pilotfish: the usage of a deleted reply may not be recorded", error);
    }
  }

  /** The agent decides whether it is a refusal of the prompt's content. */
  async reportError(error: unknown): Promise<void> {
    const cause = clientError(error);
    if (!cause) return;
    try {
      await this.transport.json({ method: "POST", path: this.refusalPath, json: { ...this.exchange, ...cause } });
    } catch (failure) {
      console.warn("pilotfish: a message that the model may have refused stays in later prompts", failure);
    }
  }
}
