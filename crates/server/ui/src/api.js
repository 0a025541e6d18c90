// Requests to the node. URLs are relative to the console's own, so they keep a proxy's path prefix.

const BASE = new URL("..", location.href);
const TOKEN_KEY = `duramen.token:${BASE.pathname}`;
const TIMEOUT_MS = 20_000;
/** A read of the past may have to replay the archive. */
const PAST_TIMEOUT_MS = 300_000;
const CACHED_PAST_RESPONSES = 8;
const PAST_MAX_AGE_MS = 60_000;

/** @typedef {Record<string, string | number | null | undefined>} Query */

export class ApiError extends Error {
  /**
   * @param {string} code The node's error code, or `unreachable`.
   * @param {string} message
   */
  constructor(code, message, mayHaveHadEffect = false) {
    super(message);
    this.code = code;
    this.mayHaveHadEffect = mayHaveHadEffect;
  }
}

/** The token is kept only by this tab. It is not a cookie, so the browser never attaches it to another site's requests. */
export const token = {
  get: () => sessionStorage.getItem(TOKEN_KEY),
  /**
   * Reloads the page, so that nothing remains of what the previous token could see.
   * @param {string | null} value
   */
  replace(value) {
    if (value === null) sessionStorage.removeItem(TOKEN_KEY);
    else sessionStorage.setItem(TOKEN_KEY, value);
    location.reload();
  },
};

/**
 * The past changes only if the whole cluster is restored, so it is cached for a while.
 * @type {Map<string, { response: unknown, expires: number }>}
 */
const pastResponses = new Map();
/**
 * A token's rights don't change either, and polling must not fill the node's metrics with rejections.
 * @type {Map<string, ApiError>}
 */
const denials = new Map();

export class Api {
  #signal;
  #token;

  /** @param {AbortSignal} signal Cancels all requests of this instance. */
  constructor(signal = new AbortController().signal, secret = token.get()) {
    this.#signal = signal;
    this.#token = secret;
  }

  get isCancelled() {
    return this.#signal.aborted;
  }

  /**
   * @template T
   * @param {string} path
   * @param {Query} query
   * @returns {Promise<T>}
   */
  async get(path, query = {}) {
    const url = urlOf(path, query);
    const resource = resourceOf(path, query);
    if (denials.has(resource)) throw denials.get(resource);
    const cached = pastResponses.get(url);
    if (cached && cached.expires > Date.now()) return /** @type {T} */ (cached.response);
    const response = await this.send("GET", path, query);
    if (query.as_of) {
      pastResponses.delete(url);
      pastResponses.set(url, { response, expires: Date.now() + PAST_MAX_AGE_MS });
      for (const oldest of [...pastResponses.keys()].slice(0, -CACHED_PAST_RESPONSES)) pastResponses.delete(oldest);
    }
    return /** @type {T} */ (response);
  }

  /**
   * @template T
   * @param {string} method
   * @param {string} path
   * @param {Query} query
   * @param {object} [body]
   * @returns {Promise<T>}
   */
  async send(method, path, query, body) {
    const isChange = method !== "GET";
    let response, text;
    try {
      response = await fetch(urlOf(path, query), {
        method,
        body: body && JSON.stringify(body),
        // A proxy may need `Authorization` for its own login.
        headers: {
          "x-duramen-authorization": this.#token ? `Bearer ${this.#token}` : "none",
          ...(body && { "content-type": "application/json" }),
        },
        cache: "no-store",
        signal: AbortSignal.any([this.#signal, AbortSignal.timeout(query.as_of || isChange ? PAST_TIMEOUT_MS : TIMEOUT_MS)]),
      });
      text = await response.text();
    } catch (error) {
      const isTimeout = error instanceof DOMException && error.name === "TimeoutError";
      throw new ApiError("unreachable", isTimeout ? "The request timed out." : "The connection failed.", isChange);
    }
    const parsed = parseJson(text);
    // An unhealthy node sends its health report with the status 503.
    if (parsed && (response.ok || parsed.condition)) return parsed;
    if (!parsed?.error?.code) throw new ApiError("unreachable", `A proxy responded with the HTTP status ${response.status}.`, isChange);
    const error = new ApiError(parsed.error.code, parsed.error.message, parsed.error.may_have_had_effect);
    if (error.code === "permission_denied" && !isChange) denials.set(resourceOf(path, query), error);
    throw error;
  }
}

/**
 * Returns `undefined` if the text is not JSON.
 * @param {string} text
 */
export function parseJson(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/**
 * Leaves out the parameters that have no value.
 * @param {Query} query
 */
export function encodeQuery(query) {
  const entries = Object.entries(query).filter(([, value]) => (value ?? "") !== "");
  return entries.length ? `?${new URLSearchParams(entries.map(([name, value]) => [name, String(value)]))}` : "";
}

/**
 * @param {string} path
 * @param {Query} query
 */
function urlOf(path, query) {
  return new URL(path + encodeQuery(query), BASE).href;
}

/**
 * The part of a request that decides whether a token allows it.
 * @param {string} path
 * @param {Query} query
 */
function resourceOf(path, { name, stream, topic }) {
  return urlOf(path, { name, stream, topic });
}

/**
 * Builds a path below a tenant. The names may come from a link, and must not select another route.
 * @param {string[]} names
 */
export function tenantPath(...names) {
  const invalid = names.find((name) => !/^(?!\.\.?$)[\w.~-]+$/.test(name));
  if (invalid !== undefined) throw new ApiError("invalid_argument", `${JSON.stringify(invalid)} is not a valid name.`);
  return `v1/tenants/${names.join("/")}`;
}

/**
 * Turns the errors with these codes into `null`.
 * @template T
 * @param {Promise<T>} request
 * @param {string[]} codes
 */
export async function unless(request, ...codes) {
  try {
    return await request;
  } catch (error) {
    if (error instanceof ApiError && codes.includes(error.code)) return null;
    throw error;
  }
}

/**
 * Returns a request's error instead of throwing it, for a part of a page that can fail alone.
 * @template T
 * @param {Promise<T>} request
 */
export async function orError(request) {
  try {
    return await request;
  } catch (error) {
    if (error instanceof ApiError) return error;
    throw error;
  }
}
