// The Node peers. They execute the commands that control/protocol.go describes.
//
// Usage: node peer.mjs node-http1|node-http2 DIRECTORY

import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import * as http1 from './http1.mjs';
import * as http2 from './http2.mjs';
import { AUTHORITY, deferred } from './streams.mjs';

const OFFSET_PERIOD = 1 << 16;
const BACKLOG = 4096;

const [name, directory] = process.argv.slice(2);
const library = { 'node-http1': http1, 'node-http2': http2 }[name];
const readFile = (file) => readFileSync(join(directory, file));
const payload = readFile('payload');
const connections = new Map();
const calls = new Map();

// A stream and the totals of the data read from it. A command for a server may precede the request.
class Call {
  started = deferred();
  bytes = 0;
  digest = createHash('sha256');

  // Attaches the stream. A request that arrives a second time is aborted.
  start(stream) {
    if (this.stream) return stream.abort();
    this.stream = stream;
    this.started.resolve();
  }

  // Reads `size` bytes, and returns false if the body ends first.
  async read(size) {
    for (let left = size; left > 0; ) {
      const chunk = await this.stream.reader.read(left);
      if (!chunk) return false;
      left -= chunk.length;
      this.bytes += chunk.length;
      this.digest.update(chunk);
    }
    return true;
  }

  totals() {
    return { bytes: this.bytes, digest: this.digest.copy().digest('hex') };
  }
}

function callWithId(id) {
  if (!calls.has(id)) calls.set(id, new Call());
  return calls.get(id);
}

async function listen(secure) {
  const tls = secure && { cert: readFile('certificate.pem'), key: readFile('key.pem') };
  const server = library.createServer(tls, (id, stream) => callWithId(id).start(stream));
  await once(server.listen({ host: '127.0.0.1', port: 0, backlog: BACKLOG }), 'listening');
  return { address: `127.0.0.1:${server.address().port}` };
}

async function send(stream, { count, size, offset, prefix = '', suffix = '' }) {
  const before = Buffer.from(prefix, 'base64');
  const after = Buffer.from(suffix, 'base64');
  for (let index = 0; index < count; index++) {
    const start = offset + (index % OFFSET_PERIOD);
    await stream.write(Buffer.concat([before, payload.subarray(start, start + size), after]));
  }
}

async function execute(command) {
  switch (command.op) {
    case 'listen':
      return listen(command.tls);
    case 'connect': {
      const tls = command.tls && { ca: readFile('ca.pem'), servername: AUTHORITY };
      connections.set(command.connection, library.connect(command.address, tls));
      return;
    }
    case 'disconnect':
      connections.get(command.connection).close();
      connections.delete(command.connection);
      return;
    case 'open':
      return callWithId(command.call).start(connections.get(command.connection).open(command));
    case 'await-cancel':
      return calls.get(command.call)?.stream?.cancelled;
    case 'release':
      calls.get(command.call)?.stream?.abort();
      calls.delete(command.call);
      return;
    default:
      return executeOnStream(callWithId(command.call), command);
  }
}

async function executeOnStream(call, command) {
  await call.started.promise;
  const { stream } = call;
  switch (command.op) {
    case 'head':
      return stream.head();
    case 'respond':
      return stream.respond(command);
    case 'send':
      return send(stream, command);
    case 'receive':
      if (await call.read(command.count * command.size)) return call.totals();
      return { error: 'the call has ended', ...(await stream.outcome()), ...call.totals() };
    case 'drain':
      await call.read(Infinity);
      return { ...(await stream.outcome()), ...call.totals() };
    case 'end':
      return stream.end(command);
    case 'abort':
      return stream.abort(command.resetCode);
    default:
      throw new Error(`unknown operation ${command.op}`);
  }
}

createInterface({ input: process.stdin })
  .on('line', async (line) => {
    const command = JSON.parse(line);
    const reply = await execute(command).catch((error) => ({ error: String(error) }));
    process.stdout.write(`${JSON.stringify({ ...reply, id: command.id })}\n`);
  })
  .on('close', () => process.exit());
