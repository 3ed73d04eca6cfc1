/** Scenes: totally ordered event logs with turn-taking. */

import { mayPass } from "./classify.js";
import { duration, randomId, segment } from "./encoding.js";
import { WaitOver } from "./errors.js";
import type { Schemas } from "./schemas.js";
import { type Call, type CallOptions, POLL_S, type Transport, now, sleep } from "./transport.js";

export type SceneState = Schemas["SceneState"];
/** `data` is that of a `post` or `act`. Events of the other kinds carry the list of players, or null. */
export type SceneEvent<Data = unknown> = Omit<Schemas["SceneEvent"], "kind" | "data"> &
  ({ kind: "post" | "act"; data: Data } | { kind: Exclude<Schemas["SceneEvent"]["kind"], "post" | "act">; data: string[] | null });
type Page<Data> = Omit<Schemas["SceneEvents"], "events"> & { events: SceneEvent<Data>[] };

/** How many of its latest events a watch can compare with the stored ones after a failover. */
const EVENTS_COMPARED = 1000;
const RETRY_S = 0.5;

/** 32-bit FNV-1a of the event's JSON. */
function digest(event: unknown): number {
  const bytes = new TextEncoder().encode(JSON.stringify(event));
  return bytes.reduce((hash, byte) => Math.imul(hash ^ byte, 0x01000193), 0x811c9dc5);
}

export class Scene<Data = unknown> {
  readonly #path: string;

  constructor(
    private readonly transport: Transport,
    readonly name: string,
    private readonly startedAt?: number,
  ) {
    this.#path = `/v1/scenes/${segment(name)}`;
  }

  /** A handle for work that began at this Unix time in seconds. Its writes throw Conflict if a deletion or an erasure has overtaken it. */
  since(started_at: number): Scene<Data> {
    return new Scene(this.transport, this.name, started_at);
  }

  #send<T>(call: Call): Promise<T> {
    const headers = { "Idempotency-Key": call.method === "GET" ? undefined : randomId() };
    const query = { ...call.query, wait: duration(call.wait_s) };
    return this.transport.json({ ...call, path: this.#path + call.path, query, headers, started: this.startedAt });
  }

  /** Give the players turns of at most `turn_s`, starting now with the first. An empty list ends turn-taking. */
  async setTurns(players: string[], { turn_s, ...options }: CallOptions & { turn_s?: number } = {}): Promise<SceneEvent<Data>> {
    return this.#send({ ...options, method: "POST", path: "/turns", json: { players, turn_s } satisfies Schemas["SceneTurns"] });
  }

  /** Append a JSON value, such as narration, regardless of the turn. */
  async post(author: string, data: Data, options: CallOptions = {}): Promise<SceneEvent<Data>> {
    return this.#send({ ...options, method: "POST", path: "/events", json: { author, data } satisfies Schemas["ScenePost"] });
  }

  /** Append the player's move and end the turn. Throws NotOwner out of turn, or if the given `turn` is over. */
  async act(player: string, data: Data, { turn, ...options }: CallOptions & { turn?: number } = {}): Promise<SceneEvent<Data>> {
    return this.#send({ ...options, method: "POST", path: "/actions", json: { player, data, turn } satisfies Schemas["SceneAction"] });
  }

  async state(options: CallOptions = {}): Promise<SceneState> {
    return this.#send({ ...options, method: "GET", path: "" });
  }

  /** The turn's number, for `act`, once it is the player's. Throws WaitOver after `wait_s`. */
  async waitForTurn(player: string, { wait_s: limit_s = Infinity, ...options }: CallOptions & { wait_s?: number } = {}): Promise<number> {
    const end = now() + limit_s;
    const call = { ...options, method: "GET" as const, path: "/turn", query: { player }, watch: this.transport.newWatch() };
    let state = await this.#send<SceneState>({ ...call, wait_s: 0 });
    while (state.players[0] !== player) {
      const wait_s = Math.min(end - now(), POLL_S);
      if (wait_s <= 0) throw new WaitOver(`"${player}" had no turn in scene "${this.name}" within ${limit_s} s`, "waiting");
      try {
        state = await this.#send<SceneState>({ ...call, wait_s });
      } catch (error) {
        if (!mayPass(error)) throw error;
        await sleep(RETRY_S, options.signal, this.transport.closed);
      }
    }
    return state.turn;
  }

  /** The retained events, those `after` a sequence number, or the `last` few. Throws Compacted if some after `after` were dropped. */
  async history({ after, last, ...options }: CallOptions & { after?: number; last?: number } = {}): Promise<SceneEvent<Data>[]> {
    const events: SceneEvent<Data>[] = [];
    for (let query = { after, last }; ; query = { after: events.at(-1)?.sequence, last: undefined }) {
      const page = await this.#send<Page<Data>>({ ...options, method: "GET", path: "/events", query: { ...query, limit: 1000 } });
      events.push(...page.events);
      if (!page.more) return events;
    }
  }

  /**
   * The history and then each new event, once and in order, until the scene is deleted. If a failover loses events that were yielded,
   * their numbers come again: first as `erased`, and then with the events that reuse them.
   */
  async *events({ after, last, signal }: { after?: number; last?: number; signal?: AbortSignal } = {}): AsyncGenerator<SceneEvent<Data>, void> {
    let epoch: string | undefined;
    /** Digests of the events up to `after`. */
    let recent: number[] = [];
    const fetchPage = async (wait_s: number, watch: number) => {
      const call = { method: "GET" as const, path: "/events", watch, signal };
      const page = await this.#send<Page<Data>>({ ...call, query: { after, last }, wait_s });
      const isNewEpoch = epoch && page.epoch && page.epoch !== epoch;
      return { page, lost: isNewEpoch ? await this.#countLost(call, recent, after ?? 0) : 0 };
    };
    for await (const { page, lost } of this.transport.poll(fetchPage, signal)) {
      epoch = page.epoch || epoch;
      if (lost) {
        after = (after ?? 0) - lost;
        recent = recent.slice(0, -lost);
        for (let sequence = after + 1; sequence <= after + lost; sequence++) {
          yield { sequence, kind: "erased", author: null, data: null, next_player: null };
        }
        if (!page.sequence) return;
        continue;
      }
      if (page.sequence < (after ?? 0)) return;
      recent = [...recent, ...page.events.map(digest)].slice(-EVENTS_COMPARED);
      yield* page.events;
      after = page.events.at(-1)?.sequence ?? after ?? page.sequence;
      last = undefined;
    }
  }

  /** How many of the last events up to `seen` are no longer the stored ones. */
  async #countLost(call: Call, recent: number[], seen: number): Promise<number> {
    let unconfirmed = recent.length;
    while (unconfirmed) {
      const page = await this.#send<Page<Data>>({ ...call, query: { after: seen - unconfirmed, limit: unconfirmed } });
      for (const event of page.events) {
        if (event.kind !== "erased" && digest(event) !== recent.at(-unconfirmed)) return unconfirmed;
        unconfirmed--;
      }
      if (!page.more) break;
    }
    return unconfirmed;
  }

  async delete(options: CallOptions = {}): Promise<void> {
    await this.#send({ ...options, method: "DELETE", path: "" });
  }
}
