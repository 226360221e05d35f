import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Answer } from "../api.ts";
import type { Layout, Shape } from "./geometry.ts";
import type { Graph } from "./graph.ts";

const worker = new Worker(new URL("./worker.ts", import.meta.url), { type: "module" });

/** Recompute the layout when the graph changes. Changes during a computation are coalesced. */
export function useLayout(graph: Graph, isUpright: boolean): Answer<Layout> {
  const [answer, setAnswer] = useState<Answer<Layout>>({});
  const job = useRef({ shape: "", isDone: true });
  const shape = JSON.stringify({
    cards: graph.cards.map((card) => [card.id, card.group]),
    edges: graph.edges.map((edge) => [edge.id, edge.source, edge.target]),
    isUpright,
  } satisfies Shape);

  function finish(result: Answer<Layout>) {
    job.current.isDone = true;
    setAnswer(result);
  }

  useLayoutEffect(() => {
    if (!job.current.isDone || job.current.shape === shape || !graph.cards.length) return;
    job.current = { shape, isDone: false };
    worker.onmessage = ({ data }) => finish({ value: data });
    worker.onerror = () => finish({ error: "Failed to lay out the map. Add a filter or focus on a workload." });
    worker.postMessage(shape);
  });
  return answer;
}
