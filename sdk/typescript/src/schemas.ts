/** Access to the types that are generated from the agent's OpenAPI document. */

import type { components, paths } from "./generated/api.js";

export type Schemas = components["schemas"];
type Json<Message> = Message extends { content: { "application/json": infer Body } } ? Body : never;

/** The JSON body of a route's successful response. */
export type Result<Path extends keyof paths, Method extends keyof paths[Path]> = paths[Path][Method] extends { responses: { 200: infer Ok } }
  ? Json<Ok>
  : never;

/** The JSON body of a route's request. */
export type Body<Path extends keyof paths, Method extends keyof paths[Path]> = paths[Path][Method] extends { requestBody?: infer Request }
  ? Json<NonNullable<Request>>
  : never;
