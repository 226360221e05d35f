import "./map.css";
import "./shapes.css";
import { useState } from "preact/hooks";
import { type Address, go, useEvent } from "../address.ts";
import { Icon, IconButton } from "../shell/parts.tsx";
import { count, shorten } from "../words.ts";
import type { Layout } from "./geometry.ts";
import { type Card, type Edge, type Graph, worstFirst } from "./graph.ts";
import { Legend } from "./Legend.tsx";
import { beginSearch, Search } from "./Search.tsx";
import { CardShape, Frame, Wire } from "./shapes.tsx";
import { useLayout } from "./useLayout.ts";
import { useViewport } from "./useViewport.ts";

const VERDICTS = ["forwarded", "dropped", "audit"];
/** Number of arrows above which the forwarded arrows are dimmed. */
const CROWD = 40;
const UPRIGHT = matchMedia("(width < 900px) and (orientation: portrait)");

export function ServiceMap(props: { graph: Graph; names: string[]; address: Address; nowMs: number; ifEmpty: string }) {
  const { graph, names, address } = props;
  const [isUpright, setUpright] = useState(UPRIGHT.matches);
  const { value: layout, error } = useLayout(graph, isUpright);
  const viewport = useViewport(layout, address.filter + address.focus + address.toggled);
  useEvent("resize", () => setUpright(UPRIGHT.matches));
  return (
    <section class="map" aria-label="Service map">
      <div class="tools line">
        <Search names={names} />
        {address.focus && (
          <button
            class="primary"
            aria-label={`Clear the focus on ${shorten(address.focus, 32)}`}
            onClick={() => go({ focus: "", toggled: "" })}
          >
            {shorten(address.focus, 32)}
            <Icon name="close" />
          </button>
        )}
        <span class="grows" />
        <IconButton icon="plus" label="Zoom in" onClick={() => viewport.scale(1.4)} />
        <IconButton icon="minus" label="Zoom out" onClick={() => viewport.scale(1 / 1.4)} />
        <IconButton icon="fit" label="Fit the map" onClick={viewport.refit} />
      </div>
      <svg
        ref={viewport.svg}
        class="canvas"
        role="group"
        aria-label="Workloads and links; arrow keys pan"
        onKeyDown={viewport.pan}
      >
        {VERDICTS.map((id) => (
          <marker id={id} class={id} markerUnits="userSpaceOnUse" orient="auto" overflow="visible">
            <path d="M-1-5L8 0-1 5z" />
          </marker>
        ))}
        <g class="scene">
          {layout && graph.cards.length > 0 && (
            <Scene graph={graph} layout={layout} address={address} nowMs={props.nowMs} />
          )}
        </g>
      </svg>
      {(error || !graph.cards.length) && <p class="empty">{error ?? props.ifEmpty}</p>}
      <Legend>
        {count(names.filter((name) => name.includes("/")).length, "workload")}
        {graph.hiddenEdges > 0 && `, ${count(graph.hiddenEdges, "link")} hidden; focus on a workload or add a filter`}
      </Legend>
    </section>
  );
}

function Scene({ graph, layout, address, nowMs }: { graph: Graph; layout: Layout; address: Address; nowMs: number }) {
  const [hovered, setHovered] = useState("");

  function toggle(namespace: string) {
    const toggled = new Set(address.toggled.split(",").filter(Boolean));
    if (!toggled.delete(namespace)) toggled.add(namespace);
    go({ toggled: [...toggled].join(",") });
  }

  function press(card: Card) {
    setHovered("");
    if (card.kind === "namespace" && address.toggled.split(",").includes(card.title)) toggle(card.title);
    else if (card.kind === "rest") beginSearch();
    else go({ focus: card.id === address.focus ? "" : card.id, toggled: "" });
  }

  function emphasis({ source, target, verdict }: Edge): string {
    if (source === address.from && target === address.to) return "chosen";
    if (layout.cards.has(hovered)) return hovered === source || hovered === target ? "" : "faint";
    return verdict === "forwarded" && graph.edges.length > CROWD ? "quiet" : "";
  }

  return (
    <>
      {[...layout.groups].map(([name, box]) => (
        <Frame key={name} name={name} box={box} onPress={() => toggle(name)} />
      ))}
      {graph.edges
        .toSorted(worstFirst)
        .reverse()
        .map((edge) => {
          const route = layout.routes.get(edge.id);
          return (
            route && (
              <Wire
                key={edge.id}
                edge={edge}
                route={route}
                nowMs={nowMs}
                isLarge={layout.isLarge}
                emphasis={emphasis(edge)}
                onPress={() => go({ from: edge.source, to: edge.target })}
              />
            )
          );
        })}
      {graph.cards.map((card) => {
        const box = layout.cards.get(card.id);
        return (
          box && (
            <CardShape
              key={card.id}
              card={card.group && !layout.groups.size ? { ...card, title: `${card.group}/${card.title}` } : card}
              box={box}
              isChosen={card.id === address.focus}
              onPress={() => press(card)}
              onHover={setHovered}
            />
          )
        );
      })}
    </>
  );
}
