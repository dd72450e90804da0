// The tables and the list of problems, for a whole namespace or for one workload.

import { html } from './dom.js';
import {
  UNKNOWN,
  errorsOf,
  formatBytes,
  formatCount,
  formatLatency,
  formatRate,
  formatShare,
  formatSuccess,
  shortName,
  successOf,
  toneOf,
  withCode,
} from './format.js';
import { linkToNode } from './location.js';

const MAX_ROWS = 500;
const UNNAMED_SITES = ['all', 'main'];

/** The column and direction that the user chose, by table. */
const sortOrders = new Map();

export function sortTable(table, column) {
  const previous = sortOrders.get(table);
  sortOrders.set(table, { column, sign: previous?.column === column ? -previous.sign : 1 });
}

export const textColumn = (title, value, render = text => text ?? UNKNOWN) => ({ title, value, render });
export const numberColumn = (title, value, render = formatCount) => ({ title, value, render, type: 'number' });
export const nodeColumn = (title, node) =>
  textColumn(
    title,
    row => shortName(node(row).id),
    (_, row) => renderNodeLink(node(row)),
  );
export const renderStatus = (health, text) => html('span', { class: `status ${health}` }, text);
export const renderSuccess = (share, isFailing, hasRequests = true) =>
  html('span', { class: share < 1 && isFailing && 'error' }, formatSuccess(share, hasRequests));

export const trafficColumns = (traffic = row => row.traffic) => [
  numberColumn('Rate', row => traffic(row)?.rate, formatRate),
  numberColumn(
    'Success',
    row => successOf(traffic(row)),
    (share, row) => renderSuccess(share, traffic(row)?.isFailing, traffic(row)?.hasRequests),
  ),
  textColumn(
    'Errors',
    row =>
      errorsOf(traffic(row))
        .map(([name, count]) => `${name}: ${formatCount(count)}`)
        .join(', ') || null,
  ),
  numberColumn('p99', row => traffic(row)?.p99, formatLatency),
];

function renderNodeLink(node) {
  return html('a', { href: linkToNode(node.id), class: `status ${node.health}` }, shortName(node.id));
}

/** Renders a titled table without the columns that have no values, or nothing if there are no rows. */
export function renderTable(title, rows, allColumns) {
  if (rows.length === 0) return null;
  const columns = allColumns.filter(column => column && rows.some(row => column.value(row) != null));
  const order = sortOrders.get(title);
  const sorted = columns.find(column => column.title === order?.column);
  const compare = (left, right) =>
    sorted.type === 'number'
      ? (right ?? -1) - (left ?? -1)
      : String(left).localeCompare(right, 'en', { numeric: true });
  const ordered = sorted
    ? rows.toSorted((left, right) => order.sign * compare(sorted.value(left), sorted.value(right)))
    : rows;
  const direction = (sorted?.type === 'number') === order?.sign > 0 ? 'descending' : 'ascending';
  const renderHeading = column =>
    html(
      'th',
      { scope: 'col', class: column.type, 'aria-sort': column === sorted && direction },
      html('button', { 'data-table': title, 'data-column': column.title }, column.title),
    );
  const renderRow = row =>
    html(
      'tr',
      {},
      columns.map(column => html('td', { class: column.type }, column.render(column.value(row), row))),
    );
  return html(
    'section',
    { 'aria-label': title },
    html('h3', {}, title),
    html(
      'div',
      { class: 'table' },
      html(
        'table',
        {},
        html('thead', {}, html('tr', {}, columns.map(renderHeading))),
        html('tbody', {}, ordered.slice(0, MAX_ROWS).map(renderRow)),
      ),
    ),
    rows.length > MAX_ROWS &&
      html('p', { class: 'faint' }, `Showing ${MAX_ROWS} of ${rows.length} rows. Sort or search to see the others.`),
  );
}

export function renderProblems(problems, { contextFlags }) {
  if (problems.length === 0) return null;
  return html(
    'div',
    {},
    problems.slice(0, MAX_ROWS).map(problem => {
      const { code, namespace, node, title, detail, fix, command, manual } = problem;
      const fullCommand = `${command}${namespace && ` -n ${namespace}`}${contextFlags}`;
      return html(
        'article',
        { class: `problem ${toneOf(problem)}`, 'data-id': title },
        html('h3', {}, node ? html('a', { href: linkToNode(node) }, title) : title),
        html('p', {}, withCode(detail)),
        html('p', {}, html('strong', {}, 'Fix: '), withCode(fix)),
        // An owner reference can have any name, which must not reach a shell.
        command &&
          /^[\w ./-]+$/.test(command + namespace) &&
          html(
            'p',
            { class: 'command' },
            html('code', {}, fullCommand),
            html('button', { 'data-copy': fullCommand }, 'Copy'),
          ),
        html('p', { class: 'faint' }, `See ${code} in ${manual}`),
      );
    }),
  );
}

export function renderPastProblems({ pastProblems }) {
  if (pastProblems.length === 0) return null;
  const renderNote = ({ time, message }) =>
    html('p', {}, html('strong', {}, new Date(time).toLocaleTimeString([], { timeStyle: 'short' })), ' ', withCode(message));
  return html(
    'section',
    { 'aria-label': 'Earlier' },
    html('h3', {}, 'Earlier in the last hour'),
    pastProblems.toReversed().map(renderNote),
  );
}

export function listenersOf(nodes) {
  return nodes.flatMap(node =>
    Object.entries(node.listeners).map(([id, listener]) => ({
      ...listener,
      node,
      id,
      name: id.replace(`mesh:${node.namespace}/`, '').replace('mesh:', ''),
    })),
  );
}

/** Keeps the rows in use, and one of each other kind. A policy gives its listeners to all of its workloads. */
function dropUnusedCopies(rows, kindOf, isUsed = ({ traffic }) => traffic.calls + traffic.open > 0) {
  const kinds = [...Map.groupBy(rows, kindOf).values()];
  return [...rows.filter(isUsed), ...kinds.filter(copies => !copies.some(isUsed)).map(copies => copies[0])];
}

const workloadColumn = nodes => nodes.length > 1 && nodeColumn('Workload', row => row.node);

export function renderWorkloads(nodes) {
  return renderTable(
    'Workloads',
    nodes.toSorted((left, right) => right.problems.length - left.problems.length),
    [
      nodeColumn('Name', node => node),
      textColumn('Type', node => (node.name.includes('/') ? node.name.split('/')[0] : 'address')),
      numberColumn(
        'Ready',
        node => node.pods.length || null,
        (count, node) => (count ? `${node.pods.filter(pod => pod.isReady).length}/${count}` : UNKNOWN),
      ),
      numberColumn('Sidecars', node => (node.pods.length ? node.pods.filter(pod => pod.policy).length : null)),
      ...trafficColumns(node => node.inbound),
      numberColumn('p50', node => node.inbound?.p50, formatLatency),
      numberColumn('Calls out', node => node.outbound?.rate, formatRate),
      textColumn('Problem', node => node.problems[0]?.title),
    ],
  );
}

/** Returns a row for each listener that fails without backends, and for each of the nodes' Services without endpoints. */
function missingBackends(nodes) {
  const listeners = listenersOf(nodes).filter(({ backends, traffic }) => traffic.isFailing && !Object.keys(backends).length);
  const services = nodes.flatMap(node =>
    node.problems.filter(({ code }) => code === 'NoEndpoints').map(({ subject }) => ({ node, address: subject })),
  );
  return [
    ...listeners.map(listener => ({ listener, node: listener.node, traffic: listener.traffic, absence: 'no backends' })),
    ...services.map(service => ({ ...service, absence: 'no endpoints' })),
  ];
}

export function renderBackends(nodes) {
  const rows = listenersOf(nodes).flatMap(listener =>
    Object.entries(listener.backends).map(([address, backend]) => ({
      ...backend,
      address,
      listener,
      node: listener.node,
    })),
  );
  const healthOf = ({ down, observers, isStandby, isChecked, traffic, absence }) => {
    if (absence) return ['error', absence];
    if (down > 0) return ['error', down === observers ? 'down' : `down for ${down} of ${observers} pods`];
    if (!isChecked && traffic.calls + traffic.open <= traffic.failures) return ['idle', 'not checked'];
    return ['good', isStandby ? 'standby' : 'up'];
  };
  const shown = dropUnusedCopies(rows, row => [row.listener.id, row.address, row.down > 0].join(' '));
  return renderTable(
    'Backends',
    [...missingBackends(nodes), ...shown.sort((left, right) => right.down - left.down)],
    [
      workloadColumn(nodes),
      textColumn('Listener', row => row.listener?.name),
      // A site without backends is not reported, so after a failover the standby is the only one.
      textColumn('Site', row => (UNNAMED_SITES.includes(row.site) ? null : row.site)),
      textColumn('Backend', row => row.pod ?? row.address),
      textColumn(
        'Health',
        row => healthOf(row)[1],
        (_, row) => renderStatus(...healthOf(row)),
      ),
      ...trafficColumns(),
    ],
  );
}

export function renderConnections(nodes, snapshot) {
  const listeners = listenersOf(nodes).filter(({ protocol, id }) => protocol !== 'http' && !id.startsWith('mesh:'));
  const links = snapshot.links.filter(link => link.tcp && nodes.some(({ id }) => id === link.from || id === link.to));
  const tables = [
    renderTable(
      'TCP and UDP listeners',
      dropUnusedCopies(listeners, row => row.id),
      [
        workloadColumn(nodes),
        textColumn('Listener', row => row.name),
        textColumn('Protocol', row => row.protocol.toUpperCase()),
        numberColumn('Open', row => row.traffic.open),
        ...trafficColumns(),
        numberColumn('Sent/s', row => row.sentPerSecond, formatBytes),
        numberColumn('Received/s', row => row.receivedPerSecond, formatBytes),
      ],
    ),
    renderTable('TCP in the mesh', links, [
      nodeColumn('From', link => snapshot.nodes.get(link.from)),
      nodeColumn('To', link => snapshot.nodes.get(link.to)),
      numberColumn('Open', link => link.tcp.open),
      numberColumn('New in the last minute', link => link.tcp.calls),
      ...trafficColumns(link => link.tcp),
    ]),
  ];
  return tables.some(Boolean) ? tables : null;
}

export function renderCaches(nodes) {
  const share = (hits, misses) => (hits + misses > 0 ? hits / (hits + misses) : null);
  const renderMeter = value => [formatShare(value), value != null && html('meter', { value })];
  const rows = listenersOf(nodes).filter(row => row.cache);
  return renderTable(
    'Caches',
    dropUnusedCopies(
      rows,
      row => row.id,
      ({ cache }) => cache.hits + cache.misses > 0,
    ),
    [
      workloadColumn(nodes),
      textColumn('Listener', row => row.name),
      numberColumn('Hit rate', ({ cache }) => share(cache.hits, cache.misses), renderMeter),
      numberColumn('Hits', row => row.cache.hits),
      numberColumn('Misses', row => row.cache.misses),
      numberColumn('Bytes saved', row => row.cache.savedBytes, formatBytes),
      numberColumn('Saved/s', row => row.cache.savedPerSecond, formatBytes),
    ],
  );
}

export function renderStores(nodes) {
  const rows = nodes.flatMap(node => node.pods.filter(pod => pod.store).map(pod => ({ ...pod.store, pod, node })));
  const stateOf = ({ peers, connectedPeers, agreeing }) => {
    if (peers === 0) return ['idle', 'only member'];
    if (connectedPeers === 0) return ['error', 'isolated'];
    return agreeing < 1 ? ['idle', 'syncing'] : ['good', 'in sync'];
  };
  return renderTable('Members of the key-value store', rows, [
    workloadColumn(nodes),
    textColumn('Pod', row => row.pod.name),
    nodes.length > 1 && textColumn('Policy', row => row.pod.policy),
    textColumn(
      'State',
      row => stateOf(row)[1],
      (_, row) => renderStatus(...stateOf(row)),
    ),
    // A member of a large store connects to only some of the others.
    numberColumn('Connected peers', row => row.connectedPeers),
    numberColumn('Keys', row => row.keys),
    numberColumn(
      'Used',
      row => row.usedBytes,
      (used, row) => `${formatBytes(used)} of ${formatBytes(row.maxBytes)}`,
    ),
    numberColumn('Rate', row => row.requests.perSecond, formatRate),
  ]);
}
