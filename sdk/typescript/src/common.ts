/** The exports that Node and browsers share. */

export type { ClientOptions } from "./client.js";
export type * from "./documents.js";
export type { Bytes } from "./encoding.js";
export * from "./errors.js";
export { type Part, orderedParts } from "./parts.js";
export type { Context, Conversation, ConversationChange, ImportedMessage, Memory, Message, MessageMatch, Persona, Turn } from "./personas.js";
export type { ReplyStatus, ReplyWriter, WriterOptions } from "./reply_writer.js";
export type * from "./rooms.js";
export type * from "./scenes.js";
export type { Schemas } from "./schemas.js";
export type { Level, LevelOptions } from "./session.js";
export type { CallOptions } from "./transport.js";
export * from "./update.js";
