// The panel for one workload.

import { html, svg } from './dom.js';
import { formatLatency, formatRate, formatShare, shortName, successOf, withCode } from './format.js';
import { linkTo, linkToNode } from './location.js';
import {
  listenersOf,
  nodeColumn,
  numberColumn,
  renderBackends,
  renderCaches,
  renderConnections,
  renderProblems,
  renderStatus,
  renderStores,
  renderTable,
  textColumn,
  trafficColumns,
} from './tables.js';
import { renderTap } from './tap.js';

/** A chart has a gap where two points are further apart. */
const MAX_GAP_SECONDS = 90;

export function renderDetail(view, snapshot, history, hasDetails) {
  const node = snapshot.nodes.get(view.node);
  const title = html(
    'div',
    { class: 'title' },
    html('h2', { class: `status ${node?.health ?? 'idle'}` }, shortName(view.node)),
    html('span', { class: 'faint' }, view.node),
    html('a', { class: 'close', href: linkToNode(null), 'aria-label': 'Close' }, '×'),
  );
  const hasTap = hasDetails && Boolean(view.tap);
  if (!node) {
    const absence = html('p', { class: 'faint' }, 'This workload has no pods and no recent calls.');
    return [title, absence, hasTap ? renderTap(view, snapshot) : renderHistory({}, history)];
  }
  const canTap = hasTap || (hasDetails && (node.members.length > 0 || node.pods.some(pod => pod.policy)));
  return [
    title,
    canTap &&
      html(
        'nav',
        {},
        html('a', { href: linkTo({ tap: null }), 'aria-current': !view.tap }, 'Overview'),
        html('a', { href: linkTo({ tap: 'on' }), 'aria-current': Boolean(view.tap) }, 'Live tap'),
      ),
    hasTap ? renderTap(view, snapshot) : renderOverview(node, snapshot, history, canTap),
    !hasDetails &&
      html(
        'p',
        { class: 'faint' },
        withCode(
          `For latency, pods, backends and live requests, run \`kubectl sidecar dashboard${snapshot.commandFlags}\`.`,
        ),
      ),
  ];
}

function renderOverview(node, snapshot, history, canTap) {
  const { nodes, links } = snapshot;
  const callers = links.filter(link => link.to === node.id || nodes.get(link.to).members.includes(node.id));
  const renderLinks = (title, rows, end) =>
    renderTable(title, rows, [
      nodeColumn('Workload', link => nodes.get(link[end])),
      end === 'from' && textColumn('To all of', link => (link.to === node.id ? null : link.to)),
      textColumn('Port', link => link.ports.join(', ')),
      textColumn(
        'Security',
        link => link.security.join(', ') || 'no mesh',
        (text, link) => html('span', { class: link.isPlaintext && 'warning' }, text),
      ),
      ...trafficColumns(),
      numberColumn('Open', link => link.tcp?.open),
      numberColumn('Denied in Strict', link => link.traffic.denied - link.traffic.outcomes.denied || null),
    ]);
  return [
    node.namespace !== '' &&
      node.namespace !== snapshot.namespace &&
      html(
        'p',
        {},
        html('a', { href: linkTo({ namespace: node.namespace, node: null }) }, `Open namespace ${node.namespace}`),
      ),
    renderProblems(
      snapshot.problems.filter(problem => problem.node === node.id || problem.caller === node.id),
      snapshot,
    ),
    renderHistory(node, history),
    renderLinks('Callers', callers, 'from'),
    renderLinks(
      'Callees',
      links.filter(link => link.from === node.id),
      'to',
    ),
    renderTable(
      'Workloads of this Service',
      node.members.map(id => nodes.get(id)),
      [nodeColumn('Workload', member => member), ...trafficColumns(member => member.inbound)],
    ),
    renderRoutes(node, nodes) ??
      (canTap &&
        html(
          'section',
          {},
          html('h3', {}, 'Routes'),
          html(
            'p',
            { class: 'faint' },
            'No configured route has calls. ',
            html('a', { href: linkTo({ tap: 'on' }) }, 'See the traffic by path.'),
          ),
        )),
    renderTable('Pods', node.pods, [
      textColumn('Name', pod => pod.name),
      textColumn(
        'Status',
        pod => (pod.isReady || pod.status !== 'Running' ? pod.status : 'Not ready'),
        (text, pod) => renderStatus(pod.isReady ? 'good' : 'warning', text),
      ),
      numberColumn('Restarts', pod => pod.restarts || null),
      textColumn('Policy', pod => pod.policy ?? 'no sidecar'),
      ...trafficColumns(pod => pod.inbound),
    ]),
    [renderCaches, renderBackends, renderConnections, renderStores].map(render => render([node], snapshot)),
  ];
}

/** Lists the routes of the workload's own calls, and those by which others reach it. */
function renderRoutes(node, nodes) {
  const leadsHere = ({ id, backends }) =>
    node.services.some(service => id.startsWith(`mesh:${service}:`)) ||
    Object.values(backends).some(backend => node.pods.some(pod => pod.name === backend.pod));
  const listeners = listenersOf([...nodes.values()]).filter(listener => listener.node === node || leadsHere(listener));
  const rows = listeners.flatMap(listener =>
    Object.entries(listener.routes).flatMap(([name, sites]) =>
      Object.entries(sites).map(([site, route]) => ({ ...route, name, site, listener })),
    ),
  );
  return renderTable(
    'Routes',
    rows.filter(row => row.traffic.calls > 0 || row.isWithdrawn),
    [
      textColumn('Route', row => row.name),
      nodeColumn('Caller', row => row.listener.node),
      textColumn(
        'To',
        row => row.site || row.listener.name,
        (text, row) => (row.isWithdrawn ? renderStatus('error', `${text} (withdrawn)`) : text),
      ),
      ...trafficColumns(),
    ],
  );
}

function renderHistory(node, history) {
  const traffic = node.inbound ?? node.outbound;
  if (!traffic && history.length === 0) return null;
  const since = history[0] && new Date(history[0].time * 1000).toLocaleTimeString([], { timeStyle: 'short' });
  return html(
    'section',
    { 'aria-label': 'History' },
    html(
      'h3',
      {},
      traffic ? `Calls ${node.inbound ? 'served' : 'made'}` : 'Earlier calls',
      since && html('span', { class: 'faint' }, ` since ${since}`),
    ),
    html(
      'div',
      { class: 'charts' },
      renderChart('Rate', traffic?.rate, history, 'rate', formatRate),
      renderChart(traffic?.hasRequests === false ? 'Opened' : 'Success', successOf(traffic), history, 'success', formatShare),
      renderChart('p99 latency', traffic?.p99, history, 'p99', formatLatency),
    ),
  );
}

function renderChart(caption, current, history, field, format) {
  const points = history.filter(point => point[field] != null);
  if (current == null && points.length === 0) return null;
  const values = points.map(point => point[field]);
  const isSuccess = field === 'success';
  const top = isSuccess ? 1 : 1.3 * Math.max(...values) || 1;
  const end = history.at(-1)?.time;
  const span = Math.max(end - history[0]?.time, 30);
  const line = points.map((point, index) => {
    const isConnected = index > 0 && point.time - points[index - 1].time <= MAX_GAP_SECONDS;
    return `${isConnected ? 'L' : 'M'}${100 - (100 * (end - point.time)) / span} ${30 - (28 * point[field]) / top}h0`;
  });
  const extreme = isSuccess ? `low ${format(Math.min(...values))}` : `peak ${format(Math.max(...values))}`;
  return html(
    'figure',
    { class: isSuccess && current != null && current <= 0.99 && 'error' },
    html('figcaption', {}, caption, html('span', {}, extreme)),
    html('strong', {}, format(current)),
    svg(
      'svg',
      { viewBox: '0 0 100 31', preserveAspectRatio: 'none', role: 'img', 'aria-label': `${caption} over time` },
      svg('path', { d: line.join('') }),
    ),
  );
}
