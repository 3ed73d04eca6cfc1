/** Yjs rooms, which clients join with the y-websocket package: `client.rooms`. A user token covers only `token`. */

import { duration, randomId, segment } from "./encoding.js";
import type { Body, Result, Schemas } from "./schemas.js";
import { splitOptions } from "./session.js";
import type { Call, CallOptions, Transport } from "./transport.js";

/** Reading and restoring take time in proportion to the room's edits. */
const WHOLE_ROOM_TIMEOUT_S = 60;

export type RoomVersion = Schemas["RoomVersion"];
type TokenRequest = Body<"/v1/room-tokens", "post">;
export type RoomTokenOptions = CallOptions & Omit<TokenRequest, "room" | "access" | "ttl"> & { ttl_s?: number };

export class Rooms {
  constructor(private readonly transport: Transport) {}

  /** A token that admits a browser to one room, for an hour by default. The agent closes the connection when it expires. */
  async token(room: string, access: TokenRequest["access"], options: RoomTokenOptions = {}): Promise<string> {
    const [call, { ttl_s, ...fields }] = splitOptions(options);
    const json: TokenRequest = { ...fields, room, access, ttl: duration(ttl_s) };
    return (await this.transport.json<Result<"/v1/room-tokens", "post">>({ ...call, method: "POST", path: "/v1/room-tokens", json })).token;
  }

  /** Disconnect the user on every agent, and revoke the tokens that they have for this room. A new token admits them again. */
  async remove(room: string, user: string, options: CallOptions = {}): Promise<void> {
    await this.#send({ ...options, method: "DELETE", path: `room-participants/${segment(room)}`, query: { user } });
  }

  /** The content of the room, or of one of its versions, as JSON by field. Empty fields are left out. */
  async content<T = Record<string, unknown>>(room: string, { version, ...options }: CallOptions & { version?: string } = {}): Promise<T> {
    const call = { timeout_s: WHOLE_ROOM_TIMEOUT_S, ...options, path: `room-content/${segment(room)}`, query: { version } };
    return (await this.#send<{ content: T }>({ ...call, method: "GET" })).content;
  }

  /** Keep the current content under a name. Throws Conflict if the room has a version of that name. */
  async saveVersion(room: string, version: string, options: CallOptions = {}): Promise<RoomVersion> {
    const json: Schemas["RoomVersionName"] = { version };
    return this.#send({ ...options, method: "POST", path: `room-versions/${segment(room)}`, json });
  }

  /** Oldest first. */
  async versions(room: string, options: CallOptions = {}): Promise<RoomVersion[]> {
    return (await this.#send<Schemas["RoomVersions"]>({ ...options, method: "GET", path: `room-versions/${segment(room)}` })).versions;
  }

  /** Edit the room so that it has the version's content. Participants stay connected. Throws NotFound. */
  async restore(room: string, version: string, options: CallOptions = {}): Promise<void> {
    const json: Schemas["RoomVersionName"] = { version };
    await this.#send({ timeout_s: WHOLE_ROOM_TIMEOUT_S, ...options, method: "POST", path: `room-versions/${segment(room)}/restore`, json });
  }

  async deleteVersion(room: string, version: string, options: CallOptions = {}): Promise<void> {
    await this.#send({ ...options, method: "DELETE", path: `room-versions/${segment(room)}`, query: { version } });
  }

  #send<T>(call: Call): Promise<T> {
    const headers = { "Idempotency-Key": call.method === "POST" ? randomId() : undefined };
    return this.transport.json({ ...call, path: `/v1/${call.path}`, headers });
  }
}
