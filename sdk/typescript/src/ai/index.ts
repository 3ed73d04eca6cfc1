/** The adapter for the Vercel AI SDK, which needs the package `ai`: `pilotfish-sdk/ai`. */

export { toUIMessage } from "./messages.js";
export { type RespondOptions, respond } from "./server.js";
export { type FollowedChat, PilotfishChatTransport, type TransportOptions } from "./transport.js";
