// Promise-based access to Node's streams, shared by HTTP/1.1 and HTTP/2.

export const AUTHORITY = 'transparency.test';
export const PATH = '/transparency.Peer/Call';

export function deferred() {
  let resolve;
  const promise = new Promise((resolver) => (resolve = resolver));
  return { promise, resolve };
}

// Converts Node's flat list of names and values.
export function toFields(raw) {
  const fields = {};
  for (let index = 0; index < raw.length; index += 2) {
    (fields[raw[index].toLowerCase()] ??= []).push(raw[index + 1]);
  }
  return fields;
}

// Returns the headers of an `open` command, with its trailers announced.
export function requestHeaders({ headers, trailers }) {
  return trailers ? { ...headers, trailer: Object.keys(trailers).join(', ') } : headers;
}

// Returns a function that writes one message and waits until Node has passed it on, so that messages are
// not merged. Node may never call back once the stream is closed.
export function writerFor(writable) {
  let rejectPending;
  writable.on('close', () => rejectPending?.(new Error('the call has ended')));
  return (message) =>
    new Promise((resolve, reject) => {
      rejectPending = reject;
      writable.write(message, (error) => (error ? reject(error) : resolve()));
    });
}

// Reads only on demand, so that a slow reader exerts backpressure.
export class Reader {
  #readable;
  #rest = null;
  #wake = () => {};

  constructor(readable) {
    this.#readable = readable;
    for (const event of ['readable', 'end', 'close', 'error']) readable.on(event, () => this.#wake());
  }

  // Returns up to `limit` bytes, or null at the end.
  async read(limit) {
    for (;;) {
      const chunk = this.#rest ?? this.#readable.read();
      if (chunk) {
        this.#rest = chunk.length > limit ? chunk.subarray(limit) : null;
        return chunk.subarray(0, limit);
      }
      if (this.#readable.readableEnded || this.#readable.destroyed) return null;
      await new Promise((resolve) => (this.#wake = resolve));
    }
  }
}
