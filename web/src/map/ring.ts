/** Lays out a densely connected graph as two arcs of cards that face each other. No I/O. */
import { ARROW, type Box, type Layout, type Route, type Shape } from "./geometry.ts";

export function layOutRing({ cards, edges, isUpright }: Shape): Layout {
  const [size, width, bulge] = [{ width: 140, height: 28 }, isUpright ? 440 : 1100, isUpright ? 20 : 240];
  const rows = Math.ceil(cards.length / 2);
  const height = Math.max(420, rows * (size.height + 8));
  function place(index: number): Box {
    const share = ((index % rows) + 0.5) / rows;
    const inset = bulge * (2 * share - 1) ** 2;
    return { x: index < rows ? inset : width - size.width - inset, y: share * height - size.height / 2, ...size };
  }
  const boxes = new Map(cards.map(([id], index) => [id, place(index)]));

  /** Return a point in front of a card's inner side. Arrows leave above and arrive below. */
  function before(id: string, distance: number, down: number) {
    const { x, y } = boxes.get(id)!;
    return { x: x < width / 2 ? x + size.width + distance : x - distance, y: y + size.height / 2 + down };
  }
  function route(source: string, target: string): Route {
    const [a, b] = [before(source, 0, -6), before(source, width / 6, -6)];
    const [c, d] = [before(target, width / 6, 6), before(target, ARROW, 6)];
    const middle = (axis: "x" | "y") => (a[axis] + 3 * b[axis] + 3 * c[axis] + d[axis]) / 8;
    return {
      path: `M${a.x},${a.y}C${b.x},${b.y} ${c.x},${c.y} ${d.x},${d.y}`,
      label: { x: middle("x"), y: middle("y") },
    };
  }
  const routes = new Map(edges.map(([id, source, target]) => [id, route(source, target)]));
  return { width, height, isLarge: false, cards: boxes, groups: new Map(), routes };
}
