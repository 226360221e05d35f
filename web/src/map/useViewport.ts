import { select } from "d3-selection";
import { zoom, zoomIdentity, zoomTransform } from "d3-zoom";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Layout } from "./geometry.ts";

/** Space for the tools above the map and the legend below it. */
const MARGIN = { top: 40, bottom: 32, side: 8 };
const STEPS: Record<string, [number, number]> = {
  ArrowLeft: [60, 0],
  ArrowRight: [-60, 0],
  ArrowUp: [0, 60],
  ArrowDown: [0, -60],
};

/** Pan and zoom. The map is fitted until the user moves it, and again when `subject` changes. */
export function useViewport(layout: Layout | undefined, subject: string) {
  const svg = useRef<SVGSVGElement>(null);
  const [isMoved, setMoved] = useState(false);
  const behaviour = useMemo(() => zoom<SVGSVGElement, unknown>().scaleExtent([0.1, 3]).clickDistance(4), []);
  const canvas = () => select(svg.current!);

  function fit() {
    if (!layout || isMoved || !svg.current) return;
    const { width, height } = svg.current.getBoundingClientRect();
    const space = height - MARGIN.top - MARGIN.bottom;
    const scale = Math.min(1.1, (width - 2 * MARGIN.side) / layout.width, space / layout.height);
    const [x, y] = [(width - scale * layout.width) / 2, MARGIN.top + (space - scale * layout.height) / 2];
    behaviour.transform(canvas(), zoomIdentity.translate(x, y).scale(scale));
  }

  useLayoutEffect(() => {
    behaviour.on("zoom", ({ transform, sourceEvent }) => {
      canvas().select(".scene").attr("transform", transform);
      if (sourceEvent) setMoved(true);
    });
    canvas().call(behaviour).on("dblclick.zoom", null);
  }, []);
  useLayoutEffect(() => setMoved(false), [subject]);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(fit);
    observer.observe(svg.current!.parentElement!);
    return () => observer.disconnect();
  }, [layout, isMoved]);

  function scale(factor: number) {
    setMoved(true);
    behaviour.scaleBy(canvas(), factor);
  }

  function pan(event: KeyboardEvent) {
    const [step, { k }] = [STEPS[event.key], zoomTransform(svg.current!)];
    if (!step) return;
    event.preventDefault();
    setMoved(true);
    behaviour.translateBy(canvas(), step[0] / k, step[1] / k);
  }

  return { svg, scale, pan, refit: () => setMoved(false) };
}
