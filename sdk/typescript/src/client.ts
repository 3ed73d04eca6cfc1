/** What both clients offer: the sidecar's, on Node, and a user's, in a browser. */

import { Documents } from "./documents.js";
import { segment } from "./encoding.js";
import { COLLECTION, type Conversation, type MessageMatch, Persona, listConversations } from "./personas.js";
import { Rooms } from "./rooms.js";
import { Scene } from "./scenes.js";
import type { LevelOptions } from "./session.js";
import type { CallOptions, Transport } from "./transport.js";

export interface ClientOptions {
  /** The default time limit of a call, including retries. Without it the limit is 10, and calls fail at once in a lasting outage. */
  timeout_s?: number;
  /** `global` selects the keys, locks and scenes of all regions, instead of this region's. It needs `consensus.hierarchy`. */
  scope?: "local" | "global";
}

export const TIMEOUT_S = 10;

export abstract class Client {
  readonly documents: Documents;
  readonly rooms: Rooms;

  protected constructor(protected readonly transport: Transport) {
    this.documents = new Documents(transport);
    this.rooms = new Rooms(transport);
  }

  /** An AI persona's conversations, memories and emotions. `session` defaults to `documents`. */
  persona(name: string, { session = this.documents, ...level }: LevelOptions & { session?: Documents } = {}): Persona {
    return new Persona(session, name, level);
  }

  /** The user's conversations with all personas, by the time of their last message, newest first. */
  recentConversations(user: string, options: CallOptions = {}): AsyncGenerator<Conversation, void> {
    return listConversations(this.documents.causal, `/v1/users/${segment(user)}/conversations`, {}, options);
  }

  /** The messages in the user's conversations that best match these words. */
  async searchMessages(user: string, query: string, { limit, ...options }: CallOptions & { limit?: number } = {}): Promise<MessageMatch[]> {
    const call = { ...options, method: "GET", path: `/v1/users/${segment(user)}/messages`, query: { query, limit } } as const;
    return (await this.documents.causal.send<{ matches: MessageMatch[] }>(COLLECTION, call)).matches;
  }

  /** A totally ordered event log with turn-taking. */
  scene<Data = unknown>(name: string): Scene<Data> {
    return new Scene(this.transport, name);
  }
}
