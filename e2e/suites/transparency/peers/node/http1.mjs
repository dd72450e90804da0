// Client and server on Node's http and https modules.

import { once } from 'node:events';
import http from 'node:http';
import https from 'node:https';
import { AUTHORITY, PATH, Reader, deferred, requestHeaders, toFields, writerFor } from './streams.mjs';

function outcomeOf(message) {
  return message?.complete ? { outcome: 'complete', trailers: toFields(message.rawTrailers) } : { outcome: 'broken' };
}

export function connect(address, tls) {
  const transport = tls ? https : http;
  const [host, port] = address.split(':');
  const agent = new transport.Agent({ keepAlive: true, noDelay: true, ...tls });
  return {
    close: () => agent.destroy(),
    open(command) {
      const headers = { host: AUTHORITY, ...requestHeaders(command) };
      const request = transport.request({ agent, host, port, method: command.method, path: PATH, headers });
      request.flushHeaders();
      return clientStream(request, command.trailers);
    },
  };
}

function clientStream(request, trailers = {}) {
  // An error surfaces as a missing or incomplete response.
  request.on('error', () => {});
  const responded = once(request, 'response').then(
    ([response]) => ({ response, reader: new Reader(response) }),
    (error) => ({ error }),
  );
  return {
    reader: { read: async (limit) => (await responded).reader?.read(limit) },
    write: writerFor(request),
    async head() {
      const { response, error } = await responded;
      if (error) throw error;
      return { status: response.statusCode, headers: toFields(response.rawHeaders) };
    },
    outcome: async () => outcomeOf((await responded).response),
    end() {
      request.addTrailers(trailers);
      request.end();
    },
    abort: () => void request.destroy(),
  };
}

export function createServer(tls, arrived) {
  const options = { requestTimeout: 0, headersTimeout: 0, keepAliveTimeout: 0, noDelay: true, ...tls };
  return (tls ? https : http).createServer(options, (request, response) =>
    arrived(request.headers['x-call'], serverStream(request, response)),
  );
}

function serverStream(request, response) {
  const cancelled = deferred();
  response.on('close', () => response.writableEnded || cancelled.resolve());
  return {
    cancelled: cancelled.promise,
    reader: new Reader(request),
    write: writerFor(response),
    head() {
      const { host, ...headers } = toFields(request.rawHeaders);
      return { headers: { ...headers, ':authority': host, ':method': [request.method], ':path': [request.url] } };
    },
    respond({ status, headers }) {
      response.writeHead(status, headers);
      response.flushHeaders();
    },
    outcome: () => outcomeOf(request),
    end({ trailers = {} }) {
      response.addTrailers(trailers);
      response.end();
    },
    abort() {
      if (!response.writableEnded) response.destroy();
    },
  };
}
