/** Tokens for Yjs rooms, which clients join with the y-websocket package: `client.rooms`. */

import { duration } from "./encoding.js";
import type { Body, Result } from "./schemas.js";
import { splitOptions } from "./session.js";
import type { CallOptions, Transport } from "./transport.js";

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
}
