// Draws the service graph, and handles zooming, panning and highlighting.

import { byId, classes, escapeInvisible, svg, update } from './dom.js';
import {
  errorsOf,
  formatCount,
  formatLatency,
  formatRate,
  formatSuccess,
  isFailing,
  shortName,
  successOf,
} from './format.js';
import { LANE, layOut } from './layout.js';
import { linkToNode } from './location.js';

/** Nodes with problems are kept first, and then the busiest. */
const MAX_NODES = 120;
const NAME_FONT = '600 12px';
const LABEL_FONT = '11px';
const LINE_HEIGHT = 12;
const ARROW_LENGTH = 7;

const graph = byId('graph');
const ruler = document.createElement('canvas').getContext('2d');
const fontFamily = getComputedStyle(document.body).fontFamily;
let cached = {};
let camera = { x: 0, y: 0, zoom: 1 };
let highlighted;

/** Draws the `focus` nodes with their callers and callees. Returns a note on how to read the graph. */
export function drawGraph(snapshot, focus, selected) {
  const { ids, links, omitted } = selectNodes(snapshot, focus);
  const viewport = { width: Math.max(graph.clientWidth, 200), height: Math.max(graph.clientHeight, 200) };
  const key = JSON.stringify([ids, links.map(({ from, to }) => [from, to]), viewport]);
  if (key !== cached.key) cached = { key, viewport, layout: layOut(ids, links, viewport) };
  const { layout } = cached;
  const edges = links.map((link, index) => ({ link, points: routeLink(link, index, layout) }));
  addLanes(edges, layout);
  edges.forEach(edge => Object.assign(edge, { curves: toCurves(edge.points) }));
  placeLabels(edges, layout);
  // Later elements cover earlier ones.
  edges.sort((left, right) => importance(left.link) - importance(right.link));
  update(
    graph,
    svg('g', {}, edges.map(renderEdge)),
    svg(
      'g',
      {},
      ids.map(id => renderNode(snapshot.nodes.get(id), layout, id === selected)),
    ),
    svg('g', {}, edges.map(renderLabel)),
  );
  moveCamera({});
  highlight(highlighted);
  if (omitted) return `Showing ${ids.length} of ${ids.length + omitted} workloads. Search for the others.`;
  if (edges.some(edge => edge.label?.isCrowded)) return 'Point at a workload to see all of its figures.';
  const hasLatency = links.some(link => link.traffic?.p99 != null);
  return `Edges: ${hasLatency ? 'rate, success and p99' : 'rate and success'} over the last minute.`;
}

export function fitGraph() {
  moveCamera({ x: 0, y: 0, zoom: 1 });
}

function selectNodes({ nodes, links }, focus) {
  const memberships = [...nodes.values()].flatMap(node => node.members.map(to => ({ from: node.id, to })));
  const focused = new Set(focus.map(node => node.id));
  memberships.filter(link => focused.has(link.to)).forEach(link => focused.add(link.from));
  const near = [...links, ...memberships].filter(link => focused.has(link.from) || focused.has(link.to));
  const all = [...new Set([...focused, ...near.flatMap(link => [link.from, link.to])])].map(id => nodes.get(id));
  const calls = node => (node.inbound?.calls ?? 0) + (node.outbound?.calls ?? 0);
  all.sort((left, right) => right.problems.length - left.problems.length || calls(right) - calls(left));
  const ids = all
    .slice(0, MAX_NODES)
    .map(node => node.id)
    .sort();
  return {
    ids,
    links: near.filter(link => ids.includes(link.from) && ids.includes(link.to)),
    omitted: all.length - ids.length,
  };
}

const importance = link => (link.traffic && isFailing(link.traffic) ? 2 : Number(Boolean(link.isPlaintext)));

/** Returns the points that a link passes. One within a column leaves and arrives on the right. */
function routeLink(link, index, { centers, routes, nodeSize }) {
  const from = centers.get(link.from);
  const to = centers.get(link.to);
  const half = nodeSize.width / 2;
  const direction = Math.sign(Math.round(to.x - from.x));
  if (direction === 0) {
    const offset = to.y < from.y ? -6 : 6;
    const turn = from.x + half + (from === to ? 20 : 70);
    return [
      { x: from.x + half, y: from.y + offset },
      { x: to.x + half + ARROW_LENGTH, y: to.y - offset, turn },
    ];
  }
  // This keeps the two directions between a pair of nodes apart.
  const offset = direction < 0 ? nodeSize.height / 2 - 2 : 0;
  return [
    { x: from.x + direction * half, y: from.y + offset },
    ...routes[index].flatMap(({ x, y }) => [
      { x: x - direction * half, y },
      { x: x + direction * half, y },
    ]),
    { x: to.x - direction * (half + ARROW_LENGTH), y: to.y + offset },
  ];
}

/** Gives edges a level stretch for their figures, so that it is clear which line these belong to. */
function addLanes(edges, { nodeSize }) {
  const hasRoom = (start, end) => end.x - start.x > LANE.width + 16;
  for (const arriving of Map.groupBy(edges, edge => edge.link.to).values()) {
    if (arriving.length > LANE.maxCount) {
      for (const edge of arriving.filter(({ points }) => hasRoom(...points))) {
        const { x, y } = edge.points[0];
        edge.lane = { x: x + LANE.width / 2 + 6, y };
        edge.points.splice(1, 0, { x: x + LANE.width, y });
      }
      continue;
    }
    const stack = arriving.filter(({ points }) => hasRoom(...points.slice(-2)));
    stack.sort((upper, lower) => upper.points.at(-2).y - lower.points.at(-2).y);
    const pitch = Math.max(LANE.height, nodeSize.height / stack.length);
    stack.forEach((edge, index) => {
      const end = edge.points.at(-1);
      const row = index - (stack.length - 1) / 2;
      const y = end.y + row * pitch;
      edge.lane = { x: end.x - LANE.width / 2 - 4, y };
      edge.points.splice(-1, 0, { x: end.x - LANE.width, y }, { x: end.x - 12, y });
      end.y += (row * nodeSize.height) / stack.length;
    });
  }
}

/** Joins the points with cubic Bézier curves that are level at both ends. */
function toCurves(points) {
  return points.slice(1).map((end, step) => {
    const start = points[step];
    const x = end.turn ?? (start.x + end.x) / 2;
    return [start, { x, y: start.y }, { x, y: end.y }, end];
  });
}

function pointOn(curve, t) {
  const weights = [(1 - t) ** 3, 3 * t * (1 - t) ** 2, 3 * t ** 2 * (1 - t), t ** 3];
  const along = axis => curve.reduce((total, point, index) => total + point[axis] * weights[index], 0);
  return { x: along('x'), y: along('y') };
}

/** Gives each edge a label in a free spot on its line. A label without one appears when the edge is highlighted. */
function placeLabels(edges, { centers, nodeSize }) {
  const taken = [...centers.values()].map(center => ({ ...center, ...nodeSize, width: nodeSize.width + ARROW_LENGTH }));
  const isFree = box =>
    taken.every(
      other =>
        2 * Math.abs(box.x - other.x) >= box.width + other.width ||
        2 * Math.abs(box.y - other.y) >= box.height + other.height,
    );
  const count = (end, link) => edges.filter(edge => edge.link[end] === link[end]).length;
  // Short edges have the fewest spots to choose from.
  const queue = edges
    .filter(edge => edge.link.traffic)
    .sort(
      (left, right) =>
        importance(right.link) - importance(left.link) ||
        !left.lane - !right.lane ||
        left.curves.length - right.curves.length,
    );
  for (const edge of queue) {
    const figures = describeTraffic(edge.link.traffic);
    const forms = [[figures.join('  ')], [figures.slice(0, -1).join(' '), figures.at(-1)].filter(Boolean)];
    // Start at the end where fewer lines meet, so that it is clear which line the label belongs to.
    const spots = edge.curves.flatMap(curve =>
      Array.from({ length: 19 }, (_, step) => pointOn(curve, (step + 1) / 20)),
    );
    if (count('to', edge.link) <= count('from', edge.link)) spots.reverse();
    if (edge.lane) spots.unshift(edge.lane);
    if (edge.link.from === edge.link.to) spots.unshift({ x: spots[9].x + LANE.width / 2, y: spots[9].y });
    const boxes = forms.flatMap(lines => {
      const width = Math.max(...lines.map(line => measure(line, LABEL_FONT))) + 4;
      return spots.map(spot => ({ ...spot, lines, width, height: lines.length * LINE_HEIGHT }));
    });
    const free = boxes.find(isFree);
    edge.label = free ?? { ...boxes[spots.length >> 1], isCrowded: true };
    if (free) taken.push(free);
  }
}

function describeTraffic(traffic) {
  const connections = traffic.calls > 0 ? `${formatCount(traffic.calls)}/min` : `${formatCount(traffic.open)} open`;
  const volume = traffic.rate == null ? connections : formatRate(traffic.rate);
  const cause = traffic.isFailing && errorsOf(traffic)[0]?.[0];
  const last = cause || (traffic.p99 != null && formatLatency(traffic.p99));
  return [volume, traffic.calls > 0 && formatSuccess(successOf(traffic), traffic.hasRequests), last].filter(Boolean);
}

function linkAttributes(link, flags) {
  const state = { failing: importance(link) === 2, plain: link.isPlaintext, direct: !link.security?.length };
  return { class: classes({ ...flags, ...state }), 'data-from': link.from, 'data-to': link.to };
}

function renderEdge({ link, curves }) {
  const format = ({ x, y }) => `${x.toFixed(1)} ${y.toFixed(1)}`;
  const [, , control, end] = curves.at(-1);
  return svg(
    'g',
    linkAttributes(link, { edge: true }),
    svg('path', {
      class: 'line',
      d: `M${format(curves[0][0])}C${curves
        .flatMap(curve => curve.slice(1))
        .map(format)
        .join(' ')}`,
    }),
    svg('path', {
      class: 'head',
      d: `M${format(end)}v-3.5l${Math.sign(end.x - control.x) * ARROW_LENGTH} 3.5L${end.x} ${end.y + 3.5}z`,
    }),
  );
}

function renderLabel({ link, label }) {
  if (!label) return null;
  const { x, y, width, height, lines } = label;
  return svg(
    'a',
    { ...linkAttributes(link, { label: true, crowded: label.isCrowded }), href: linkToNode(link.to), tabindex: -1 },
    svg('title', {}, `${link.from} → ${link.to}, port ${[...link.ports, ...link.security].join(', ')}`),
    svg('rect', { x: x - width / 2, y: y - height / 2, width, height, rx: 4 }),
    lines.map((line, index) => svg('text', { x, y: y + (index - (lines.length - 1) / 2) * LINE_HEIGHT }, line)),
  );
}

function renderNode(node, { centers, nodeSize: { width, height } }, selected) {
  const { x, y } = centers.get(node.id);
  const isTall = height > 2 * LINE_HEIGHT;
  const left = isTall ? 25 : 17;
  const nameY = isTall ? 16 : height / 2;
  const attributes = {
    class: classes({ node: true, [node.health]: true, selected }),
    href: linkToNode(node.id),
    'data-id': node.id,
    transform: `translate(${x - width / 2} ${y - height / 2})`,
  };
  return svg(
    'a',
    attributes,
    svg('title', {}, [node.id, ...node.problems.map(problem => problem.title)].join(' · ')),
    svg('rect', { width, height, rx: isTall ? 8 : 5 }),
    node.problems.length > 0
      ? svg('path', { class: 'mark', d: `M${left / 2 + 1} ${nameY - 5}l5 9h-10z` })
      : svg('circle', { class: 'mark', cx: left / 2 + 1, cy: nameY, r: 3.5 }),
    svg('text', { class: 'name', x: left, y: nameY }, shorten(shortName(node.id), NAME_FONT, width - left - 3)),
    isTall && svg('text', { x: left, y: 32 }, shorten(describeNode(node), LABEL_FONT, width - left - 3)),
  );
}

function describeNode({ name, pods, listeners }) {
  const kind = name.includes('/') ? name.split('/')[0] : 'address';
  if (pods.length === 0) return kind;
  const ready = `${pods.filter(pod => pod.isReady).length}/${pods.length}`;
  if (!pods.some(pod => pod.policy)) return `${ready} · no sidecar`;
  const usesCache = Object.values(listeners).some(({ cache }) => cache && cache.hits + cache.misses > 0);
  return `${kind} ${ready}${usesCache ? ' · cache' : ''}`;
}

function measure(text, font) {
  ruler.font = `${font} ${fontFamily}`;
  return ruler.measureText(text).width;
}

/** Removes the middle of a long name, because similar names tend to differ at their ends. */
function shorten(name, font, width) {
  const characters = [...escapeInvisible(name)];
  let text = characters.join('');
  for (let kept = Math.min(characters.length, 40); kept > 2 && measure(text, font) > width; kept--) {
    text = [...characters.slice(0, Math.ceil(kept / 2)), '…', ...characters.slice(-Math.floor(kept / 2))].join('');
  }
  return text;
}

/** Dims everything except a node's links, or a single link. */
function highlight(target) {
  highlighted = target;
  const { id, from, to } = target ?? {};
  const near = new Set([id]);
  for (const { dataset: link, classList } of graph.querySelectorAll('[data-from]')) {
    const isNear = link.from === id || link.to === id || (link.from === from && link.to === to);
    if (classList.toggle('near', isNear)) near.add(link.from).add(link.to);
  }
  graph.querySelectorAll('.node').forEach(node => node.classList.toggle('near', near.has(node.dataset.id)));
  graph.classList.toggle('dimmed', graph.querySelector('.near') !== null);
}

function moveCamera(changes) {
  camera = { ...camera, ...changes };
  if (!cached.layout) return;
  const scale = cached.layout.scale * camera.zoom;
  const width = cached.viewport.width / scale;
  const height = cached.viewport.height / scale;
  graph.setAttribute('viewBox', `${camera.x - width / 2} ${camera.y - height / 2} ${width} ${height}`);
}

function zoomBy(factor, anchor = camera) {
  const zoom = Math.min(Math.max(camera.zoom * factor, 0.5), 10);
  const toward = axis => anchor[axis] + ((camera[axis] - anchor[axis]) * camera.zoom) / zoom;
  moveCamera({ x: toward('x'), y: toward('y'), zoom });
}

for (const type of ['pointerover', 'focusin']) {
  graph.addEventListener(type, event => highlight({ ...event.target.closest('[data-id], [data-from]')?.dataset }));
}
for (const type of ['pointerleave', 'focusout', 'click']) graph.addEventListener(type, () => highlight(null));
graph.addEventListener('pointermove', ({ buttons, movementX, movementY }) => {
  const scale = graph.getScreenCTM().a;
  if (buttons === 1) moveCamera({ x: camera.x - movementX / scale, y: camera.y - movementY / scale });
});
graph.addEventListener(
  'wheel',
  event => {
    event.preventDefault();
    const pointer = new DOMPoint(event.clientX, event.clientY).matrixTransform(graph.getScreenCTM().inverse());
    zoomBy(Math.exp(-event.deltaY / 500), pointer);
  },
  { passive: false },
);
byId('zoom-in').addEventListener('click', () => zoomBy(1.4));
byId('zoom-out').addEventListener('click', () => zoomBy(1 / 1.4));
byId('zoom-fit').addEventListener('click', fitGraph);
