/** Tells the agent what a user's reply cannot store: its usage once it is deleted, and the model's error. */

import { segment } from "./encoding.js";
import { SidecarError } from "./errors.js";
import type { Call, Transport } from "./transport.js";

const ERROR_LENGTH_MAX = 4096;

/** The providers' SDKs give their errors a `status`, and the AI SDK gives them a `statusCode`. */
interface ModelError {
  status?: unknown;
  statusCode?: unknown;
  message?: unknown;
  code?: unknown;
  responseBody?: unknown;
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

  /** The agent decides whether it is a refusal of the user's message. */
  async reportError(error: unknown): Promise<void> {
    const { statusCode, status = statusCode, message, code, responseBody } = (error ?? {}) as ModelError;
    if (error instanceof SidecarError || typeof status !== "number" || status < 400 || status >= 500) return;
    const text = [message, code, responseBody].filter((part) => typeof part === "string").join(" ");
    const json = { ...this.exchange, status, error: text.slice(0, ERROR_LENGTH_MAX) };
    try {
      await this.transport.json({ method: "POST", path: this.refusalPath, json });
    } catch (failure) {
      console.warn("pilotfish: a message that the model may have refused stays in its chat", failure);
    }
  }
}
