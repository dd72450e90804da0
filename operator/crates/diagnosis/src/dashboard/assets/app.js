// Polls the server, and renders the view that the URL names.

import { renderDetail } from './detail.js';
import { byId, html, update } from './dom.js';
import { UNKNOWN, formatBytes, formatRate, formatShare, sum, toneOf, withCode } from './format.js';
import { drawGraph, fitGraph } from './graph.js';
import { currentView, linkTo, linkToNode } from './location.js';
import {
  listenersOf,
  renderBackends,
  renderCaches,
  renderConnections,
  renderPastProblems,
  renderProblems,
  renderStatus,
  renderStores,
  renderSuccess,
  renderWorkloads,
  sortTable,
} from './tables.js';
import { pauseTap, syncTap } from './tap.js';

const POLL_MILLIS = 5000;
/** The figures cover a minute, so this keeps the history complete while the page is hidden. */
const HIDDEN_POLL_MILLIS = 60_000;
const RETRY_MILLIS = 2000;
const TIMEOUT_MILLIS = 60_000;
/** The page says so if it has waited this long for an answer. */
const STALE_MILLIS = 4000;
const CONTEXT_TTL_MILLIS = 300_000;
/** These problems make calls fail that no edge has. */
const UNCOUNTED_CODES = ['NoEndpoints', 'OutOfMemory', 'SidecarCrashing', 'StoreFull'];
const MAX_CHIPS = 4;

const NO_WORKLOADS =
  'No workloads were found. Choose another namespace, or add `mesh: {}` to a policy and send some traffic.';
const NO_PODS = 'This namespace has no pods, or does not exist. Check its name.';
const TABS = [
  { id: 'graph', title: 'Graph', empty: NO_WORKLOADS },
  { id: 'problems', title: 'Problems', empty: 'No problems were found.', render: renderProblemsTab },
  { id: 'workloads', title: 'Workloads', empty: NO_WORKLOADS, render: renderWorkloads },
];
const DETAIL_TABS = [
  {
    id: 'backends',
    title: 'Backends',
    empty: 'No backends were reported. Add a listener or `mesh: {}` to a policy.',
    render: renderBackends,
  },
  {
    id: 'connections',
    title: 'TCP and UDP',
    empty: 'No connections were reported. Add a `tcp` or `udp` listener to a policy.',
    render: renderConnections,
  },
  {
    id: 'cache',
    title: 'Cache',
    empty: 'No cache was reported. Add `cache: {}` to the listener for S3.',
    render: renderCaches,
  },
  {
    id: 'store',
    title: 'Store',
    empty: 'No key-value store was reported. Add `kv: {}` to a policy.',
    render: renderStores,
  },
];

const state = { context: null, snapshot: null, history: [], error: null, view: currentView() };
let polling;

async function fetchJson(path, query, signal) {
  const response = await fetch(`api/${path}?${new URLSearchParams(query)}`, {
    signal: AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MILLIS)]),
  }).catch(() => {
    throw new Error('the dashboard does not respond: check that its command is still running');
  });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

async function restartPolling() {
  polling?.abort();
  polling = new AbortController();
  const { signal } = polling;
  while (!signal.aborted) {
    const staleTimer = setTimeout(() => {
      if (signal.aborted || !state.snapshot) return;
      state.error ??= 'the dashboard or the cluster is slow to respond';
      render();
    }, STALE_MILLIS);
    const error = await refresh(signal).then(
      () => null,
      ({ message }) => message,
    );
    clearTimeout(staleTimer);
    if (signal.aborted) return;
    state.error = error;
    render();
    const delay = state.snapshot && !error ? POLL_MILLIS : RETRY_MILLIS;
    await new Promise(resolve => setTimeout(resolve, document.hidden ? HIDDEN_POLL_MILLIS : delay));
  }
}

async function refresh(signal) {
  if (!state.context || Date.now() > state.context.expiry) {
    const context = await fetchJson('context', {}, signal);
    // The operator knows its namespaces only after its first poll.
    if (!context.hasDetails && !context.namespaces) return;
    state.context = { ...context, expiry: Date.now() + CONTEXT_TTL_MILLIS };
  }
  if (!state.view.namespace) {
    history.replaceState(null, '', linkTo({ namespace: state.context.namespace }));
    state.view = currentView();
  }
  if (!state.snapshot) render();
  const snapshot = await fetchJson('snapshot', { namespace: state.view.namespace }, signal);
  if (snapshot) state.snapshot = indexSnapshot(snapshot);
  await refreshHistory(signal);
}

async function refreshHistory(signal) {
  const { namespace, node } = state.view;
  const points = node ? await fetchJson('history', { namespace, node }, signal) : [];
  if (node === state.view.node) state.history = points;
}

function indexSnapshot(snapshot) {
  const nodes = Object.entries(snapshot.nodes).map(([id, node]) => {
    const problems = snapshot.problems.filter(problem => problem.node === id);
    const activity = node.inbound || node.outbound ? 'good' : 'idle';
    const health = node.inbound?.isFailing ? 'error' : problems[0] ? toneOf(problems[0]) : activity;
    return [id, { ...node, id, problems, health }];
  });
  return { ...snapshot, nodes: new Map(nodes), contextFlags: state.context.contextFlags };
}

function render() {
  const { context, snapshot, view, error } = state;
  const tabs = context?.hasDetails ? [...TABS, ...DETAIL_TABS] : TABS;
  const tab = tabs.find(({ id }) => id === view.tab) ?? tabs[0];
  const problems = snapshot?.problems ?? [];
  document.title = `${problems.length ? `(${problems.length}) ` : ''}${snapshot?.namespace ?? 'dashboard'} - sidecar`;
  if (context) renderPicker(context.namespaces, view.namespace ?? context.namespace);
  update(
    byId('tabs'),
    tabs.map(({ id, title }) =>
      html(
        'a',
        { href: linkTo({ tab: id, node: null, tap: null }), 'aria-current': id === tab.id },
        title,
        id === 'problems' &&
          problems.length > 0 &&
          html('span', { class: `badge ${toneOf(problems[0])}` }, problems.length),
      ),
    ),
    context?.hasDetails === false && html('a', { href: './' }, 'Policies'),
  );
  update(
    byId('error'),
    error && [
      withCode(error),
      snapshot && `. Showing the values of ${new Date(snapshot.time * 1000).toLocaleTimeString()}.`,
    ],
  );
  update(byId('summary'), snapshot && renderSummary(snapshot));
  renderPanel();
  renderMain(tab);
}

function renderPicker(namespaces, current) {
  const options = [...new Set([current, ...(namespaces ?? [])])].sort();
  // A user who may not list the namespaces can still type one.
  update(
    byId('picker'),
    'Namespace',
    namespaces
      ? html(
          'select',
          { id: 'namespace' },
          options.map(name => html('option', {}, name)),
        )
      : html('input', { id: 'namespace', spellcheck: 'false' }),
  );
  if (namespaces || document.activeElement.id !== 'namespace') byId('namespace').value = current;
}

function renderSummary({ nodes, links, problems, pastProblems }) {
  const figure = (value, caption) => html('span', { class: 'figure' }, html('strong', {}, value), ` ${caption}`);
  const calls = sum(links, link => link.traffic.calls);
  const success = sum(links, link => link.traffic.outcomes.success) / calls;
  const hasUncountedFailures = problems.some(({ code, isCaptured }) => UNCOUNTED_CODES.includes(code) && !isCaptured);
  const isFailing = links.some(link => link.traffic.isFailing);
  const caches = listenersOf([...nodes.values()]).flatMap(listener => listener.cache ?? []);
  const reads = sum(caches, cache => cache.hits + cache.misses);
  let verdict = links.length ? ['good', 'No problems found'] : ['idle', 'No calls were seen in the last minute'];
  if (isFailing) verdict = ['warning', 'Calls have failed in the last minute'];
  const allProblems = linkTo({ tab: 'problems', node: null, tap: null });
  return [
    html(
      'div',
      { class: 'chips' },
      problems.length === 0 && renderStatus(...verdict),
      problems
        .slice(0, MAX_CHIPS)
        .map(({ node, title, ...problem }) =>
          html('a', { class: `chip ${toneOf(problem)}`, href: node ? linkToNode(node) : allProblems }, title),
        ),
      problems.length > MAX_CHIPS &&
        html('a', { class: 'more', href: allProblems }, `${problems.length - MAX_CHIPS} more`),
      pastProblems.length > 0 &&
        html('a', { class: 'more', href: allProblems }, `${pastProblems.length} earlier in the last hour`),
    ),
    calls > 0 && [
      figure(formatRate(sum(links, link => link.traffic.rate)), 'calls'),
      success === 1 && hasUncountedFailures
        ? figure(UNKNOWN, 'success (the failing calls are not counted)')
        : figure(renderSuccess(success, isFailing), links.some(link => link.traffic.hasRequests) ? 'success' : 'opened'),
    ],
    reads > 0 && [
      figure(formatShare(sum(caches, cache => cache.hits) / reads), 'cache hits'),
      figure(formatBytes(sum(caches, cache => cache.savedBytes)), 'saved'),
    ],
  ];
}

function renderPanel() {
  const { context, snapshot, view } = state;
  syncTap(snapshot && context.hasDetails ? view : {}, snapshot, renderPanel);
  update(
    byId('detail'),
    snapshot && view.node ? renderDetail(view, snapshot, state.history, context.hasDetails) : null,
  );
}

function renderMain(tab) {
  const { snapshot, view, error } = state;
  const search = byId('search').value.trim().toLowerCase();
  const matches = node =>
    [node.id, ...node.pods.map(pod => pod.name), ...node.services.map(name => name.split('/').pop())].some(name =>
      name.toLowerCase().includes(search),
    );
  const nodes = [...(snapshot?.nodes.values() ?? [])].filter(matches);
  const renderEmpty = text => html('p', { class: 'empty' }, withCode(text));
  byId('canvas').hidden = Boolean(tab.render) || nodes.length === 0;
  if (!snapshot) {
    update(byId('content'), renderEmpty(error ? 'This namespace could not be read.' : 'Reading the sidecars…'));
  } else if (byId('canvas').hidden) {
    // These tabs have nothing but the sidecars' reports.
    const silences = snapshot.problems.filter(({ code }) => code === 'NoReport' && DETAIL_TABS.includes(tab));
    let empty = silences.length ? 'No sidecar has reported this.' : tab.empty;
    if (snapshot.nodes.size === 0 && state.context.hasDetails) empty = NO_PODS;
    update(
      byId('content'),
      renderProblems(silences, snapshot),
      tab.render?.(nodes, snapshot) ?? renderEmpty(search ? 'Nothing matches the search.' : empty),
    );
  } else {
    update(byId('content'));
    const selected = snapshot.nodes.get(view.node);
    update(
      byId('graph-note'),
      drawGraph(snapshot, selected ? [selected] : nodes, view.node),
      snapshot.omittedEdges > 0 && ` Omitted edges: ${snapshot.omittedEdges}.`,
      snapshot.sampledPods > 0 && ` Plaintext is only sampled in ${snapshot.sampledPods} of the pods.`,
      ' Calls that pass through no sidecar, such as those to public addresses, are not shown.',
    );
  }
}

function renderProblemsTab(nodes, snapshot) {
  const problems = snapshot.problems.filter(({ node }) => !node || nodes.some(({ id }) => id === node));
  const parts = [renderProblems(problems, snapshot), renderPastProblems(snapshot)];
  return parts.some(Boolean) ? parts : null;
}

addEventListener('hashchange', () => {
  const previous = state.view;
  state.view = currentView();
  if (state.view.namespace !== previous.namespace) {
    Object.assign(state, { snapshot: null, history: [], error: null });
    restartPolling();
  } else if (state.view.node !== previous.node) {
    state.history = [];
    byId('detail').scrollTop = 0;
    // The next poll reports any error.
    refreshHistory(polling.signal).then(renderPanel, renderPanel);
  }
  fitGraph();
  render();
});
addEventListener('change', ({ target }) => {
  if (target.id === 'namespace') {
    location.hash = linkTo({ namespace: target.value.trim(), node: null, tap: null });
  } else if (target.closest('#tap')) {
    if (target.name === 'paused') pauseTap(target.checked);
    else location.hash = linkTo({ [target.name]: target.type === 'checkbox' ? target.checked && 'on' : target.value });
    renderPanel();
  }
});
addEventListener('click', async ({ target }) => {
  const { table, column, copy } = target.dataset;
  if (column) {
    sortTable(table, column);
    render();
  } else if (copy) {
    // Without HTTPS or loopback there is no clipboard, but the user can copy the selection.
    getSelection().selectAllChildren(target.previousSibling);
    await navigator.clipboard?.writeText(copy).then(() => update(target, 'Copied'));
  }
});
addEventListener('keydown', event => {
  if (event.target.matches('input, select')) return;
  if (event.key === 'Escape') location.hash = linkToNode(null);
  if (event.key === '/') {
    event.preventDefault();
    byId('search').focus();
  }
});
byId('search').addEventListener('input', () => {
  fitGraph();
  render();
});
addEventListener('resize', render);
document.addEventListener('visibilitychange', () => (document.hidden ? renderPanel() : restartPolling()));
render();
restartPolling();
