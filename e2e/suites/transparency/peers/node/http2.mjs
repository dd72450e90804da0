// Client and server on Node's http2 module.

import http2 from 'node:http2';
import { AUTHORITY, PATH, Reader, deferred, requestHeaders, toFields, writerFor } from './streams.mjs';

const { NGHTTP2_CANCEL, NGHTTP2_INTERNAL_ERROR } = http2.constants;
// Node resets streams once a session holds 10 MB, which several large messages exceed.
const SESSION_OPTIONS = { maxSessionMemory: 4096 };

// The parts that both sides of a stream have in common. Streams always wait for trailers: `close` would
// otherwise send END_STREAM ahead of the reset.
class Stream {
  closed = deferred();
  trailers = {};

  constructor(stream) {
    this.stream = stream;
    this.reader = new Reader(stream);
    this.write = writerFor(stream);
    stream.on('trailers', (_headers, _flags, raw) => (this.trailers = toFields(raw)));
    stream.on('close', this.closed.resolve);
  }

  endWith(trailers = {}) {
    this.stream.once('wantTrailers', () => this.stream.sendTrailers(trailers));
    this.stream.end();
  }

  reset(code) {
    this.stream.close(code);
    // Node keeps a closed stream until its data has been read.
    this.stream.removeAllListeners('readable').resume();
  }
}

class ClientStream extends Stream {
  #response = deferred();
  #requestTrailers;

  constructor(stream, trailers) {
    super(stream);
    this.#requestTrailers = trailers;
    stream.on('response', (_headers, _flags, raw) => this.#response.resolve(toFields(raw)));
  }

  async head() {
    const fields = await Promise.race([this.#response.promise, this.closed.promise]);
    if (!fields) throw new Error(`reset ${this.stream.rstCode}`);
    const { ':status': status, ...headers } = fields;
    return { status: Number(status), headers };
  }

  async outcome() {
    const code = this.stream.rstCode;
    return code ? { outcome: `reset ${code}` } : { outcome: 'complete', trailers: this.trailers };
  }

  end() {
    this.endWith(this.#requestTrailers);
  }

  abort() {
    this.reset(NGHTTP2_CANCEL);
  }
}

class ServerStream extends Stream {
  #cancelled = deferred();
  #headers;
  cancelled = this.#cancelled.promise;

  constructor(stream, raw) {
    super(stream);
    const { ':scheme': _scheme, ...headers } = toFields(raw);
    this.#headers = headers;
    stream.on('aborted', this.#cancelled.resolve);
  }

  head() {
    return { headers: this.#headers };
  }

  respond({ status, headers }) {
    this.stream.respond({ ':status': status, ...headers }, { waitForTrailers: true });
  }

  outcome() {
    return this.stream.aborted ? { outcome: 'broken' } : { outcome: 'complete', trailers: this.trailers };
  }

  end({ trailers }) {
    this.endWith(trailers);
  }

  abort(code = NGHTTP2_INTERNAL_ERROR) {
    this.reset(code);
  }
}

export function connect(address, tls) {
  const session = http2.connect(`${tls ? 'https' : 'http'}://${address}`, { ...SESSION_OPTIONS, ...tls });
  session.on('error', (error) => console.error(`session failed: ${error}`));
  return {
    close: () => session.destroy(),
    open(command) {
      const headers = { ':method': command.method, ':authority': AUTHORITY, ':path': PATH, ...requestHeaders(command) };
      const stream = session.request(headers, { waitForTrailers: command.method !== 'GET' });
      return new ClientStream(stream, command.trailers);
    },
  };
}

export function createServer(tls, arrived) {
  const server = tls ? http2.createSecureServer({ ...SESSION_OPTIONS, ...tls }) : http2.createServer(SESSION_OPTIONS);
  return server.on('stream', (stream, headers, _flags, raw) => arrived(headers['x-call'], new ServerStream(stream, raw)));
}
