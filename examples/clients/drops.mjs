// Prints an alert for each dropped packet: node drops.mjs
import { randomUUID } from "node:crypto";
import { nats, root } from "./bus.mjs";

const name = randomUUID();
const batches = nats.subscribe(`${root}.flow.*.json-${name}`);
const observe = () => nats.publish(`${root}.observe`, JSON.stringify({ name, filters: [{ verdicts: ["dropped"] }] }));
observe();
setInterval(observe, 1000); // the agents stop sending 5 s after the last request

for await (const message of batches) {
  const batch = message.json();
  const missed = batch.lost + batch.limited + batch.skipped;
  if (batch.is_refused || missed) console.error(`${batch.node}: ${batch.problem || `missed ${missed} events`}`);
  for (const flow of batch.flows) {
    const [from, to] = [flow.source_endpoint ?? flow.source, flow.destination_endpoint ?? flow.destination];
    console.log(`ALERT ${flow.node}#${flow.sequence} ${from} -> ${to}:${flow.destination_port ?? 0} ${flow.reason}`);
  }
}
