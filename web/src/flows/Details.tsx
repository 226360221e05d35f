/** Panel beside the map, about a link of the map or a row of the table. */
import "./details.css";
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Edge } from "../map/graph.ts";
import type { Link, Party, Row } from "../messages.ts";
import { Why } from "../policy/Why.tsx";
import { Badge, Icon, IconButton, Name } from "../shell/parts.tsx";
import { bytes, count, moment } from "../words.ts";

const MAX_LINKS = 30;
const keyOf = (link: Link) => `${link.source} ${link.destination} ${link.port}`;

interface Shared {
  at: string;
  onTry: (policy: string) => void;
  onClose: () => void;
}

function Pair({ from, to }: { from: string; to: string }) {
  return (
    <span class="line pair">
      <Name name={from} />
      <Icon name="arrow" />
      <Name name={to} />
    </span>
  );
}

function Panel(props: { from: string; to: string; onClose: () => void; children: ComponentChildren }) {
  const panel = useRef<HTMLElement>(null);
  useLayoutEffect(() => {
    const opener = document.activeElement as HTMLElement;
    panel.current!.focus();
    return () => opener.focus({ preventScroll: true });
  }, []);
  return (
    <section ref={panel} class="details stack" aria-label="Details" tabindex={-1}>
      <div class="line">
        <h2 class="grows">
          <Pair from={props.from} to={props.to} />
        </h2>
        <IconButton icon="close" label="Close details" onClick={props.onClose} />
      </div>
      {props.children}
    </section>
  );
}

export function EdgeDetails({ edge, at, onTry, onClose }: Shared & { edge: Edge }) {
  const [key, setKey] = useState(keyOf(edge.links[0]!));
  const chosen = edge.links.find((link) => keyOf(link) === key) ?? edge.links[0]!;
  return (
    <Panel from={edge.source} to={edge.target} onClose={onClose}>
      {edge.rate > 0 && <p class="muted">{bytes(edge.rate)}/s, total of both directions</p>}
      <ul class="links">
        {edge.links.slice(0, MAX_LINKS).map((link) => (
          <li key={keyOf(link)}>
            <button aria-pressed={link === chosen} onClick={() => setKey(keyOf(link))}>
              {(link.source !== edge.source || link.destination !== edge.target) && (
                <Pair from={link.source} to={link.destination} />
              )}
              <Badge state={link.verdict} />
              {link.port}
              <span class="muted grows">
                {[link.flows && count(link.flows, "flow"), link.drops && count(link.drops, "drop")]
                  .filter(Boolean)
                  .join(", ")}
              </span>
            </button>
          </li>
        ))}
        {edge.links.length > MAX_LINKS && <li class="muted">and {edge.links.length - MAX_LINKS} more</li>}
      </ul>
      {chosen.cause && <p class="muted">Last seen: {chosen.cause}</p>}
      {chosen.question && <Why key={key + chosen.verdict} question={chosen.question} at={at} onTry={onTry} />}
    </Panel>
  );
}

export function RowDetails({ row, at, onTry, onClose }: Shared & { row: Row }) {
  return (
    <Panel from={row.source.name} to={row.destination.name} onClose={onClose}>
      <p class="line">
        <Badge state={row.verdict} />
        <b>{row.port}</b>
        <span class="muted">
          {row.packet} on {row.node}, {moment(row.time_ms)}
        </span>
      </p>
      <p>{row.cause}</p>
      {row.question && <Why question={row.question} at={at} onTry={onTry} />}
      <End title="Source" party={row.source} />
      <End title="Destination" party={row.destination} />
    </Panel>
  );
}

function End({ title, party }: { title: string; party: Party }) {
  return (
    <div class="part stack">
      <div class="line">
        <h3>{title}</h3>
        <span class="muted">
          {party.address}, identity {party.identity}
        </span>
      </div>
      <ul class="labels line">
        {party.labels.map((label) => (
          <li>{label}</li>
        ))}
      </ul>
    </div>
  );
}
