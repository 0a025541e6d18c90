/**
 * Runs a task on request and periodically, but never twice at once. All requests during a run result in one further run.
 *
 * A run is not cancelled just because it is outdated, since the node would finish much of the work anyway.
 */
export class Scheduler {
  #task;
  /** @type {AbortController | null} */
  #running = null;
  /**
   * The pause before the requested run, in milliseconds.
   * @type {number | null}
   */
  #requested = null;
  #timer = 0;

  /** @param {(signal: AbortSignal) => Promise<number | undefined>} task Returns the milliseconds until it should run again, if at all. */
  constructor(task) {
    this.#task = task;
  }

  request(pauseMs = 0) {
    if (this.#requested !== null && this.#requested <= pauseMs) return;
    this.#requested = pauseMs;
    if (!this.#running) this.#runAfter(pauseMs);
  }

  /** Cancels the current run, and starts a new one. */
  restart() {
    this.#running?.abort();
    this.request();
  }

  /** @param {number} pauseMs */
  #runAfter(pauseMs) {
    clearTimeout(this.#timer);
    // A hidden tab sends no periodic requests.
    this.#timer = setTimeout(() => (document.hidden && this.#requested === null ? this.#runAfter(500) : this.#run()), pauseMs);
  }

  async #run() {
    const running = (this.#running = new AbortController());
    this.#requested = null;
    let refreshMs;
    try {
      refreshMs = await this.#task(running.signal);
    } finally {
      running.abort();
      this.#running = null;
      const pauseMs = this.#requested ?? refreshMs;
      if (pauseMs !== undefined) this.#runAfter(pauseMs);
    }
  }
}
