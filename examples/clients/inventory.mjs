// Prints all pods as one line of JSON, and again after each change: node inventory.mjs
import { setTimeout as sleep } from "node:timers/promises";
import { call } from "./bus.mjs";

const TEMPORARY = ["busy", "unavailable", "TIMEOUT", "503"]; // 503: no responders
const pods = new Map();
let cursor = "", shown = "";

while (true) {
  let update;
  try {
    update = await call("request.identity.watch-pods", { cursor });
  } catch (error) {
    if (!TEMPORARY.includes(error.code)) throw error;
    console.error(`will retry: ${error.message}`);
    await sleep(1000);
    continue;
  }
  if (update.reset) pods.clear();
  for (const key of update.deleted) pods.delete(key);
  for (const pod of update.items) pods.set(pod.key, pod);
  cursor = update.cursor;
  if (update.more) continue;
  const lines = [...pods.values()].map((pod) => `${pod.namespace}/${pod.name} ${pod.ipv4 || pod.ipv6} ${pod.identity}`);
  const text = JSON.stringify(lines.sort());
  if (text !== shown) console.log((shown = text));
}
