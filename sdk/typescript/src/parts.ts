/**
 * A reply's parts other than its text, such as reasoning and tool calls.
 *
 * The list only grows: by a new part, or by more `text` in the last one. So one number, its length, tells how much of it a reader has. Each
 * part counts 1, plus the code points of its `text`. Parts travel as pieces: one with a `type` starts a part, and any other extends the last.
 */

export interface Part {
  type: string;
  text?: string;
  /** The number of code points of the message's `content` that precede it. */
  at?: number;
  [field: string]: unknown;
}
export type Piece = Partial<Part>;

/** The agent counts code points, not UTF-16 units. */
export const codePoints = (text: string): number => [...text].length;

export function lengthOf(pieces: Piece[] = []): number {
  return pieces.reduce((sum, { type, text = "" }) => sum + Number(type !== undefined) + codePoints(text), 0);
}

/** The parts, extended by the pieces. The arguments stay unchanged. */
export function joined(parts: Piece[] = [], pieces: Piece[] = []): Part[] {
  const result = [...parts];
  for (const piece of pieces) {
    const last = piece.type === undefined ? result.pop() : undefined;
    result.push(last ? { ...last, text: (last.text ?? "") + piece.text } : piece);
  }
  return result as Part[];
}

/** A message's parts and its text, as parts of the type `text`, in the order of their writing. */
export function orderedParts({ content, parts = [] }: { content: string; parts?: Piece[] }): Part[] {
  const characters = [...content];
  const result: Part[] = [];
  let start = 0;
  function addText(end: number) {
    const text = characters.slice(start, end).join("");
    if (text) result.push({ type: "text", text });
    start = Math.max(start, end);
  }
  for (const { at = 0, ...part } of parts) {
    addText(at);
    result.push(part as Part);
  }
  addText(characters.length);
  return result;
}
