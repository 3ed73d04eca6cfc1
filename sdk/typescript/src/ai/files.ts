/** Keeps the files of a message within the agent's limits. The AI SDK carries them inline, as `data:` URLs. */

import type { UIMessage, UIMessageChunk } from "ai";
import { InvalidRequest, TooLarge } from "../errors.js";

export interface FileOptions {
  /** Puts a large file into your own storage, and returns the URL that the chat keeps instead. The page and the model must be able to read it. */
  storeFile?: (file: File) => Promise<string>;
  onError: (error: unknown) => void;
}

interface InlineFile {
  url: string;
  mediaType: string;
  filename?: string;
}

/** A longer `data:` URL goes to `storeFile`. */
const INLINE_LENGTH_MAX = 32 * 1024;
/** The agent's limit for a payload. */
const MESSAGE_BYTES_MAX = 1024 * 1024;
/** The agent's limit for a reply's parts, less room for those that follow a file. */
const REPLY_BYTES_MAX = 2 * 1024 * 1024 - 128 * 1024;

const sizeOf = (value: unknown) => new TextEncoder().encode(JSON.stringify(value)).length;

function isLargeFile<Part extends { type: string }>(part: Part): part is Part & InlineFile {
  const url = (part.type === "file" || part.type === "reasoning-file") && "url" in part ? String(part.url) : "";
  return url.startsWith("data:") && url.length > INLINE_LENGTH_MAX;
}

async function decode({ url, mediaType, filename = "" }: InlineFile): Promise<File> {
  const response = await fetch(url).catch(() => {
    throw new InvalidRequest("file: expected a valid data: URL", "bad_request", 400);
  });
  return new File([await response.arrayBuffer()], filename, { type: mediaType });
}

async function withStoredFile<Part extends InlineFile>(file: Part, storeFile: (file: File) => Promise<string>): Promise<Part> {
  return { ...file, url: await storeFile(await decode(file)) };
}

/** Tells the application the remedy, and returns the note that takes the file's place. */
function leaveOut(file: InlineFile, { onError }: FileOptions): string {
  const detail = `a file of ${file.url.length} characters does not fit into a stored message; pass \`storeFile\` to \`respond\``;
  onError(new TooLarge(detail, "too_large", 413));
  return `[${file.filename ?? file.mediaType} was too large to keep]`;
}

/** A user's message as it can be stored. If `storeFile` fails, so does this, and the page can send the message again. */
export async function storableMessage(message: UIMessage, options: FileOptions): Promise<UIMessage> {
  const parts = [...message.parts];
  const largestFirst = parts.filter(isLargeFile).sort((one, other) => other.url.length - one.url.length);
  for (const file of largestFirst) {
    const index = parts.indexOf(file);
    if (options.storeFile) parts[index] = await withStoredFile(file, options.storeFile);
    else if (sizeOf({ ...message, parts }) > MESSAGE_BYTES_MAX) parts[index] = { type: "text", text: leaveOut(file, options) };
  }
  return { ...message, parts };
}

/** The stored message, whose text a plugin may have masked, with the files that `storableMessage` has left out. */
export function withSentFiles(stored: UIMessage, sent: UIMessage): UIMessage {
  const parts = stored.parts.map((part, index) => {
    const original = sent.parts[index];
    return original && isLargeFile(original) ? original : part;
  });
  return { ...stored, parts };
}

/** The chunks to store for one of a reply. The model cannot send a file again, so a failure of `storeFile` is only reported. */
export async function storableChunks(chunk: UIMessageChunk, reply: { parts: unknown[] }, options: FileOptions): Promise<UIMessageChunk[]> {
  if (!isLargeFile(chunk)) return [chunk];
  try {
    if (options.storeFile) return [await withStoredFile(chunk, options.storeFile)];
  } catch (error) {
    options.onError(error);
  }
  if (sizeOf([reply.parts, chunk]) <= REPLY_BYTES_MAX) return [chunk];
  const id = crypto.randomUUID();
  return [{ type: "text-start", id }, { type: "text-delta", id, delta: leaveOut(chunk, options) }, { type: "text-end", id }];
}
