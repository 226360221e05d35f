/** Lays out the map in layers with dagre, with clients before their servers. No I/O. */
import dagre from "@dagrejs/dagre";
import { curveBumpX, curveBumpY, line } from "d3-shape";
import { ARROW, type Box, CARD, type Layout, type Point, type Route, type Shape, type Size } from "./geometry.ts";
import { layOutRing } from "./ring.ts";

const FRAME = { side: 10, top: 25 };
/** Above this number of cards, a card shows only its name, so that all stay legible. */
const MANY = 12;
const STYLES = {
  roomy: { size: CARD, rankdir: "LR", nodesep: 20, edgesep: 26, ranksep: 104 },
  dense: { size: { width: 140, height: 28 }, rankdir: "LR", nodesep: 8, edgesep: 14, ranksep: 120 },
  upright: { size: { width: 104, height: 58 }, rankdir: "TB", nodesep: 14, edgesep: 20, ranksep: 72 },
} as const;

/** Lay out in layers, or as a ring if the layers would be more than twice as wide or tall. */
export function layOut(shape: Shape): Layout {
  const [layers, ring] = [layOutLayers(shape), layOutRing(shape)];
  return Math.max(layers.width / ring.width, layers.height / ring.height) > 2 ? ring : layers;
}

function layOutLayers({ cards, edges, isUpright }: Shape): Layout {
  const { size, ...spacing } = isUpright ? STYLES.upright : cards.length > MANY ? STYLES.dense : STYLES.roomy;
  const graph = new dagre.graphlib.Graph({ compound: true }).setGraph({ ...spacing, marginx: 4, marginy: 12 });
  for (const [id, group] of cards) {
    graph.setNode(`card ${id}`, { ...size, height: size.height + (group || size === CARD ? 0 : FRAME.top) });
    if (group) graph.setNode(`group ${group}`, {}).setParent(`card ${id}`, `group ${group}`);
  }
  for (const [, source, target] of edges) graph.setEdge(`card ${source}`, `card ${target}`, {});
  dagre.layout(graph);

  const centre = (id: string): Point => graph.node(`card ${id}`);
  const box = (id: string) => ({ x: centre(id).x - size.width / 2, y: centre(id).y - size.height / 2, ...size });
  const layerOf = (point: Point) => Math.round(isUpright ? point.y : point.x);
  const layers = new Set(cards.map(([id]) => layerOf(centre(id))));
  function stopsOf(source: string, target: string): Point[] {
    const points: Point[] = graph.edge(`card ${source}`, `card ${target}`).points.slice(1, -1);
    return [centre(source), ...points.filter((point) => layers.has(layerOf(point))), centre(target)];
  }
  const ways = new Map(edges.map(([id, source, target]) => [id, stopsOf(source, target)]));
  spread(
    [...ways.values()].filter((stops) => stops[0] !== stops.at(-1)),
    size,
    isUpright,
  );
  const grouped = Map.groupBy(cards, ([, group]) => group);
  grouped.delete("");
  const boxes = new Map(cards.map(([id]) => [id, box(id)]));
  const groups = new Map([...grouped].map(([group, members]) => [group, frame(members.map(([id]) => box(id)))]));
  const routes = new Map(
    edges.map(([id, source, target]) => [
      id,
      source === target ? loop(box(source), isUpright) : wire(ways.get(id)!, size, isUpright),
    ]),
  );
  return {
    width: graph.graph().width,
    height: graph.graph().height,
    isLarge: size === CARD,
    cards: boxes,
    groups,
    routes,
  };
}

function frame(boxes: Box[]): Box {
  const x = Math.min(...boxes.map((box) => box.x)) - FRAME.side;
  const y = Math.min(...boxes.map((box) => box.y)) - FRAME.top;
  const width = Math.max(...boxes.map((box) => box.x + box.width)) + FRAME.side - x;
  return { x, y, width, height: Math.max(...boxes.map((box) => box.y + box.height)) + FRAME.side - y };
}

/** Spread out the arrows that meet one side of a card, in an order that avoids crossings. */
function spread(ways: Point[][], size: Size, isUpright: boolean) {
  const [along, across, space] = isUpright
    ? (["y", "x", size.width - 30] as const)
    : (["x", "y", size.height - 6] as const);
  const ends = ways.flatMap((stops) => [
    { stops, at: 0, card: stops[0]!, next: stops[1]! },
    { stops, at: stops.length - 1, card: stops.at(-1)!, next: stops.at(-2)! },
  ]);
  ends.sort((a, b) => a.next[across] - b.next[across]);
  for (const side of Map.groupBy(ends, ({ card, next }) => `${card.x} ${card.y} ${next[along] > card[along]}`).values())
    for (const [place, { stops, at, card }] of side.entries())
      stops[at] = { ...card, [across]: card[across] + space * ((place + 0.5) / side.length - 0.5) };
}

/** Return a route that runs straight beside cards and bends between layers; `stops` are centres. */
function wire(stops: Point[], size: Size, isUpright: boolean): Route {
  const along = isUpright ? "y" : "x";
  const half = { x: size.width / 2, y: size.height / 2 };
  const heading = Math.sign(stops[1]![along] - stops[0]![along]);
  const moved = (point: Point, by: number): Point => ({ ...point, [along]: point[along] + heading * by });
  const points = [
    moved(stops[0]!, half[along]),
    ...stops.slice(1, -1).flatMap((gap) => [moved(gap, -half[along]), moved(gap, half[along])]),
    moved(stops.at(-1)!, -half[along] - ARROW),
  ];
  const [from, to] = points.slice(points.length > 2 ? 1 : 0) as [Point, Point];
  return {
    path: line().curve(isUpright ? curveBumpY : curveBumpX)(points.map(({ x, y }) => [x, y]))!,
    label: { x: (from.x + to.x) / 2, y: (from.y + to.y) / 2 },
  };
}

/** Return the arrow from a workload to itself, on the side where dagre leaves space for it. */
function loop({ x, y, width, height }: Box, isUpright: boolean): Route {
  return isUpright
    ? { path: `M${x + width},${y + 10}c28,0 28,28 ${ARROW},28`, label: { x: x + width + 24, y: y + height / 2 } }
    : {
        path: `M${x + width - 30},${y + height}c0,30 -96,34 -96,${ARROW}`,
        label: { x: x + width / 2, y: y + height + 25 },
      };
}
