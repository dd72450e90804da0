// Streams and shows the requests of the selected workload.

import { html } from './dom.js';
import { formatLatency, formatRate, shortName } from './format.js';
import { numberColumn, renderSuccess, renderTable, textColumn } from './tables.js';

const MAX_REQUESTS = 100;
const MAX_NOTICES = 3;
const RETRY_MILLIS = 3000;

let session = { requests: [], paths: [], notices: [] };

/** Freezes the tables. The tap goes on, so that its totals have no gap. */
export function pauseTap(isPaused) {
  session.frozen = isPaused ? { requests: session.requests, paths: session.paths } : null;
}

/** Starts, keeps or stops the tap, so that it runs only while the view shows it, and in the workload's current pods. */
export function syncTap({ namespace, node, tap, path = '', errors = '' }, snapshot, onChange) {
  const query = tap && node ? String(new URLSearchParams({ namespace, node, path, errors })) : null;
  if (query !== session.query) {
    session.controller?.abort();
    session = { query, requests: [], paths: [], notices: [] };
  }
  const targets = query && !document.hidden ? describeTargets(snapshot.nodes, node) : '';
  if (targets === session.targets) return;
  session.controller?.abort();
  Object.assign(session, { targets, paths: [], notices: [], state: 'Waiting for a pod with a sidecar…' });
  if (targets) {
    session.controller = new AbortController();
    follow(session, session.controller.signal, onChange);
  }
}

/** Returns a text that changes whenever a pod that can be tapped comes, goes, restarts or becomes ready. */
function describeTargets(nodes, id) {
  const pods = [id, ...(nodes.get(id)?.members ?? [])].flatMap(member => nodes.get(member)?.pods ?? []);
  return String(pods.filter(pod => pod.policy).map(pod => [pod.name, pod.isReady, pod.restarts]));
}

/** Reconnects after a network error, or when the pods have ended. A refusal is retried only once the pods change. */
async function follow(tap, signal, onChange) {
  while (!signal.aborted) {
    Object.assign(tap, { state: 'Connecting…', pods: new Set(), notices: [] });
    try {
      const response = await fetch(`api/tap?${tap.query}`, { method: 'POST', signal });
      if (response.ok) await readMessages(response, message => record(tap, message, onChange));
      else tap.notices = [await response.text()];
      if (response.ok && tap.notices.some(notice => /forbidden/i.test(notice))) {
        tap.state = 'The tap did not start. It needs permission to create pods/exec.';
        return onChange();
      }
    } catch {
      if (signal.aborted) return;
    }
    Object.assign(tap, { state: 'Reconnecting…', paths: [] });
    onChange();
    await new Promise(resolve => setTimeout(resolve, RETRY_MILLIS));
  }
}

async function readMessages(response, visit) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (rest + chunk.value).split('\n');
    rest = lines.pop();
    lines.forEach(line => visit(JSON.parse(line)));
  }
}

function record(tap, { pod, request, notice, paths }, onChange) {
  if (request) {
    tap.requests = [{ ...JSON.parse(request), pod }, ...tap.requests].slice(0, MAX_REQUESTS);
  } else if (notice === 'tap started') {
    tap.state = `Tapping ${tap.pods.add(pod).size === 1 ? pod : `${tap.pods.size} pods`}`;
  } else if (notice) {
    tap.notices = [...tap.notices, `${pod}: ${notice}`].slice(-MAX_NOTICES);
  } else {
    // The totals arrive twice a second, which also paces the drawing of a busy tap.
    tap.paths = paths;
    onChange();
  }
}

export function renderTap({ path, errors }, snapshot) {
  const { paths, requests } = session.frozen ?? session;
  const checkbox = (name, checked, text) =>
    html('label', {}, html('input', { type: 'checkbox', name, checked: Boolean(checked) }), text);
  const local = name => String(name).replace('mesh:', '').replace(`${snapshot.namespace}/`, '');
  const requestColumn = textColumn(
    'Request',
    row => `${row.method} ${row.path}`,
    text => html('code', { class: 'path' }, text),
  );
  return html(
    'div',
    // Another session needs new fields, because a field that the user has changed ignores its attributes.
    { id: 'tap', 'data-id': session.query },
    html(
      'div',
      { class: 'controls' },
      html('input', { name: 'path', value: path, placeholder: 'Path prefix', 'aria-label': 'Path prefix' }),
      checkbox('errors', errors, 'Errors only'),
      checkbox('paused', session.frozen, 'Pause'),
      html('span', { class: 'faint', role: 'status' }, session.frozen ? 'Paused' : session.state),
    ),
    session.notices.map(notice => html('p', { class: 'warning' }, notice)),
    renderTable('Busiest paths', paths, [
      textColumn('To', row => local(row.to)),
      requestColumn,
      numberColumn('Rate', row => row.requestsPerSecond, formatRate),
      numberColumn('Success', row => row.successRate, (share, row) => renderSuccess(share, row.failures > 0)),
      numberColumn('p99', row => row.p99Seconds, formatLatency),
    ]),
    renderTable('Requests', requests, [
      textColumn(
        'Time',
        row => row.time,
        time => new Date(time).toLocaleTimeString([], { hourCycle: 'h23' }),
      ),
      textColumn(
        'Peer',
        row => local(describePeer(row, snapshot)),
        (text, row) => html('span', { title: `in ${row.pod}` }, text),
      ),
      requestColumn,
      textColumn(
        'Status',
        row => [row.status, row.grpcStatus, row.cause, row.cache, row.cacheReason].filter(Boolean).join(' '),
        (text, row) =>
          html(
            'span',
            { class: (!row.status || row.status >= 400 || !/^ok$/i.test(row.grpcStatus ?? 'OK')) && 'error' },
            text,
          ),
      ),
      numberColumn('Latency', row => row.durationSeconds, formatLatency),
    ]) ?? html('p', { class: 'faint' }, 'HTTP and gRPC requests appear here when they end.'),
  );
}

function describePeer({ listener, client, clientId }, { nodes }) {
  if (!listener.startsWith('mesh:inbound:')) return `to ${listener}`;
  const address = String(client).replace(/^\[?(.*?)\]?:\d+$/, '$1');
  const caller = [...nodes.values()].find(node => node.pods.some(pod => pod.ips.includes(address)));
  return `from ${caller ? shortName(caller.id) : String(clientId ?? address).replace(/.*\/ns\/(.*)\/sa/, '$1')}`;
}
