/** Remembers when a client last read each document, so that the agent can refuse a stale copy that another handle saves. */

/** A write that comes later than this counts as other work. */
const AGE_MAX_MS = 600_000;
const READS_MAX = 10_000;

export class RecentReads {
  /** Unix times in milliseconds, oldest first. */
  readonly #times = new Map<string, number>();

  record(collection: string, documents: { id: string }[], readMs: number): void {
    for (const { id } of documents) {
      const name = `${collection}/${id}`;
      this.#times.delete(name);
      this.#times.set(name, readMs);
    }
    for (const name of this.#times.keys()) {
      if (this.#times.size <= READS_MAX) break;
      this.#times.delete(name);
    }
  }

  latest(collection: string, id: string): number | undefined {
    const readMs = this.#times.get(`${collection}/${id}`) ?? 0;
    return readMs >= Date.now() - AGE_MAX_MS ? readMs : undefined;
  }
}
